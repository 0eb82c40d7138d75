// Package broker is the machinery behind mq.Broker and mq.Cluster: one server of a cluster, its replicas of partitions, and what it shares
// with the others by way of ZooKeeper. Protocols are decided elsewhere, in state machines without I/O (packages replica, controller and
// group); this package gives them their goroutines, sockets, files and clocks.
//
// # The way of a produced batch
//
//  1. listen.go: it arrives. Package api reads the request from a connection and asks for the partition.
//  2. find.go: the replica that leads the partition is found, or waited for if it is about to lead.
//  3. append.go: it is stored. The leader checks it, gives it offsets and appends it to the log.
//  4. replicate.go: it is replicated. A follower fetches it, which read.go answers at the leader, and follow.go appends it.
//  5. acknowledge.go: it is answered, once every in-sync replica has synced it.
//
// # Layers
//
// Each line is a layer. Calls go down or stay: what a layer tells those above it, it tells through functions that it was given.
// A test in internal/tidy checks that.
//
//	node.go node_config.go node_join.go node_grow.go node_login.go     a broker with a server of the ensemble beside it
//	cluster.go                                           several brokers in this process
//	broker.go                                            start, sessions one after another, end
//	health.go stats.go survey.go                         what operators see
//	identify.go listen.go scram_secret.go register.go register_former.go start_log.go status.go                      clients come; the ensemble is told of the broker
//	groups.go consumer_groups.go queues.go txns.go txn_markers.go txn_confirm.go      coordinators of consumer groups and of transactions, on package coordinator
//	coordinator_find.go coordinator_log.go courier.go    where they are, their logs, and the way to other brokers
//	admin.go admin_configs.go admin_defaults.go admin_dirs.go admin_security.go admin_offsets.go admin_placement.go producer_ids.go            what requests change about the cluster
//	compact.go find.go moves.go offline.go replicas.go relaxed.go settle.go strays.go topics.go upkeep.go  the broker's replicas as its metadata has them
//	fetchers.go replicate.go append.go append_txn.go follow.go read.go read_released.go  what reads and changes a replica's log
//	replica.go acknowledge.go replica_state.go replica_set.go loss.go watermarks.go fetcher.go retention.go throttle.go traffic.go  one replica: its core, its log, the requests that wait, who copies it
//	session.go metadata.go metadata_cache.go controller.go failover.go  one ZooKeeper session
//	disks.go disks_survey.go disk.go disk_pack.go disk_probe.go disk_stages.go volume_statfs.go volume_other.go disk_relaxed.go disk_reserve.go peer.go random.go znodes.go  what needs nothing of the above
package broker
