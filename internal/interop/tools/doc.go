// Package tools compares the command vivarium with the tools of Apache Kafka and ZooKeeper, copies data between their
// servers and ours, and has monitoring programs read ours.
package tools
