// Package cluster has only tests: those that start a whole cluster, drive it with raw Kafka requests, inject
// faults, and look inside its brokers. A rule that one package decides alone is tested in that package.
package cluster
