// Package broker implements mq.Broker. It starts, wires and stops a broker's parts, each a package of its own:
//
//	listeners   the bound addresses, with their TLS and SASL
//	api         connections and requests, which reach the others through the interfaces of package backend
//	admin       requests that change the cluster
//	replicahost the replicas of partitions
//	grouphost   the group coordinator
//	txnhost     the transaction coordinator
//	queuehost   the messages of queues
//	backuphost  the broker's part in a backup
//	zksession   the ZooKeeper session, the metadata and the controller
//	changelog   log lines about changes of leaders, ISRs and brokers
//	clockwatch  the comparison of the brokers' clocks
//	logdir      the data directories
//	peer        connections to other brokers
//	brokercfg   the configuration
//
// Packages localcluster and node start brokers together with ZooKeeper servers. Package tests/cluster tests the wired
// parts in whole clusters.
//
// # Start
//
// A broker locks and identifies its directories, connects to ZooKeeper, checks that they belong to this cluster, and
// reads the metadata. It raises its incarnation, a counter in ZooKeeper, so that no leader admits its former
// registration to an ISR. It then leaves the ISRs for which its data cannot be trusted, opens the replicas, records the
// machine's boot, and registers (join.go). shutdown.go has the ways to end.
package broker
