// Package mqtest starts a cluster for a test, and has methods to fill its topics, inject faults, and check the results.
//
//	c := mqtest.Start(t)
//	c.Produce("orders", "one", "two")
//	c.Inject(kmsg.Produce, mqtest.Fault{Topic: "invoices", LoseResponse: true})
//	go service(c.Connect())
//	c.WaitCaughtUp("billing")
//	invoices := c.WaitRecords("invoices", 2)
//
// The brokers and their ZooKeeper ensemble run in this process and in memory, and stop when the test ends. A method
// that fails stops the test, and reports what it found instead. Injected faults and limits on connections do not affect
// these methods. When a method returns, every healthy broker that can reach ZooKeeper knows the topic, the leader or
// the restarted broker that the method has created or waited for. See [the page on testing].
//
// [Cluster.For] binds a cluster to a subtest, and [StartShared] starts one in TestMain for all tests. [KafkaDefaults]
// suits tests that were written for Apache Kafka. A test waits for no heartbeat: the kit tells its clients at once of
// new partitions, members and cancellations, and Restart does not wait for the killed broker's session.
//
// # Faults
//
//   - Requests: [Cluster.Inject] fails, delays, holds, drops or rewrites them, or loses their responses.
//   - Roles: [Cluster.MoveLeader], [Cluster.MoveCoordinator], [Cluster.MoveAllLeaders].
//   - Brokers: [Cluster.Kill], [Cluster.Stop], [Cluster.Restart], [Cluster.Isolate].
//   - Disks: [Cluster.HangDisk], [Cluster.FillDisk].
//   - Links: the methods of Cluster.Network, such as Partition(mqtest.Host(1), mqtest.Host(2)).
//   - Your own service: package crashtest crashes and restarts it.
//
// # Other clients
//
// A client with a configurable dialer can reach the brokers through Cluster.Network.DialContext. Any other client,
// including one in another process, needs [RealPorts]. Inside a testing/synctest bubble, kafka-go works, and so does
// franz-go 1.21 or newer with go test -tags synctests; sarama does not. [MaxVersions] makes the brokers look like an
// older Kafka.
//
// [Cluster.MQTT], [Cluster.AMQP] and [Cluster.STOMP] start gateways for those protocols, which clients reach in the
// same two ways. [Cluster.AMQPURL] returns a URL to use in place of RabbitMQ's.
//
// # Time
//
// Inside a bubble, a cluster in which nothing has happened for a minute enters idle mode: its periodic timers slow
// down, so that a time.Sleep of a week takes only a second or two, and some 15 s for each consumer or receiver. A write
// ends idle mode at once. So does a fault, until you heal it.
//
// A goroutine that waits for a mutex or a socket freezes a bubble's virtual time. After about 10 s of real time, the
// package prints that goroutine and how to fix the problem.
//
// [the page on testing]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/testing.md
package mqtest
