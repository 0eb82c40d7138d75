// Package mqtest starts a cluster for a test in one line, fills it, injects faults into it, and checks it.
//
//	c := mqtest.Start(t)
//	c.Produce("orders", "one", "two")
//	c.Inject(kmsg.Produce, mqtest.Fault{Topic: "invoices", LoseResponse: true})
//	go service(c.Connect())
//	c.WaitCaughtUp("billing")
//	invoices := c.WaitRecords("invoices", 2)
//
// Brokers and their ensemble are in this process and in memory, and end with the test. A method that fails ends the
// test, and says what it found instead. When a method returns, every healthy broker that can reach ZooKeeper knows the
// topic, the leader or the restarted broker that the method has made or awaited. See [the page on testing].
//
// [Cluster.For] binds a cluster to a subtest, and [StartShared] starts one in TestMain for all tests. [KafkaDefaults]
// suits tests that were written for Apache Kafka.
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
// A client whose dialer can be set reaches the brokers through Cluster.Network.DialContext. Any other, also in another
// process, needs [RealPorts]. Inside a testing/synctest bubble kafka-go works, and so does franz-go 1.21 or newer with
// go test -tags synctests; sarama does not. [MaxVersions] makes the brokers look like an older Kafka.
//
// [Cluster.MQTT], [Cluster.AMQP] and [Cluster.STOMP] add gateways for those protocols, on the same terms, and
// [Cluster.AMQPURL] stands in for a RabbitMQ.
//
// # Time
//
// Inside a bubble, a cluster in which nothing has happened for a minute enters idle mode: its periodic timers slow
// down, so that time.Sleep can pass a week in a second or two. A write or a fault restores them at once.
//
// A goroutine that waits for a mutex or a socket stops a bubble's time. That goroutine and the cure are printed after
// about 10 s of real time.
//
// [the page on testing]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/testing.md
package mqtest
