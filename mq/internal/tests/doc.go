// Package tests has no code. Its folders hold the tests of mq that span packages.
//
// These start real clusters, mostly in virtual time, and need the build tag integration:
//
//	client     producers, consumers and administration, also through deploys, holidays and recreated topics
//	queue      queues and relays, also on Apache Kafka, on full disks and through a bad week
//	open       mq.Open's addresses, and how a program runs and stops
//	server     brokers and nodes: settings, security, wrong clocks, and the disks of laptops and containers
//	cluster    raw Kafka requests, injected faults, and the inside of brokers
//	ordinary   the cost of steady loads under everyday conditions
//	model      queues and consumers against reference models
//
// The first four use only exported names, and share package harness. Packages mqsim, queuesim, groupsim and txnsim
// simulate the pure cores.
package tests
