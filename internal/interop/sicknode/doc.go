// Package sicknode runs three processes of "vivarium node" with default settings under faults that only a kernel
// produces, while clients write records, transactions, queued messages, a compacted topic and a znode register.
//
// TestSickNode injects one fault at a time. It fails if
//
//   - a checker finds a lost, duplicated, reordered or invented write on any replica;
//   - any client pauses on any partition for more than 15 s while one node is sick;
//   - a node ends by itself, or the cluster does not become whole by itself after the fault.
//
// As root, the test runs in a mount and a network namespace of its own. Each node gets a further network namespace,
// whose packets nftables filters, and an ext4 file system on a loop device. All of that vanishes with the test's
// process. Without root, nft or loop devices, the test skips the faults that need them, and runs the others on loopback
// and in plain directories.
//
//	go test -v ./sicknode                                    two minutes of faults, with seed 1
//	go test -v ./sicknode -seeds 7 -duration 1h -timeout 0   an hour
//	go test -v ./sicknode -faults all -timeout 0             every kind once
//	go test -v ./sicknode -faults 'freeze,drop-*' -victim controller -logs /tmp/logs
//
// The seed chooses the faults, their victims and the damaged bytes. It does not replay the kernel's scheduling.
//
// TestMQTTUnderFaults gives each node a gateway, and takes devices through six faults, or those of -faults. It fails if
// an acknowledged message or a will is lost, a message of QoS 2 is doubled, or a topic's order is broken. It judges no
// pauses.
//
// TestAMQPUnderFaults does the same with clients of AMQP and STOMP, and restarts all nodes in turn. It fails if a
// message that was confirmed or delivered is gone before a consumer has acknowledged it, also on its way through dead
// letters and a time to live; if a queue or a binding is lost; or if a publisher's order is broken.
//
// TestFullVolume lets an embedded cluster fill a small file system, and repairs that.
//
// TestDisksFillOneAfterAnother fills all three disks, and then kills and deploys the nodes. Besides TestSickNode's
// checkers it has a service with a ledger: no job may be dead-lettered or succeed twice, and a table must open.
//
// TestStatefulSet uses the same namespaces to run the arguments and probes of the manual's StatefulSet. The tests
// named TestReplicas run the examples that embed a node: by the tutorial's commands, and under three host names.
package sicknode
