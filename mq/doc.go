// Package mq is a Kafka inside a Go program, with job queues, and a client of any Kafka cluster.
//
// [Open] returns a client, and [Client.Shutdown] stops all that was made from it:
//
//	client, err := mq.Open(ctx, "mem:") // or "file:DIR", or "kafka://a:9092,b:9092"
//	defer client.Shutdown(context.Background())
//
// A job goes to one receiver, and comes again until its handler returns nil:
//
//	jobs, err := client.NewQueue(mq.JobQueue("mail"))
//	err = jobs.Send(ctx, &mq.Message{Value: []byte("welcome, Ann")})
//	err = jobs.Receive(ctx, sendMail)
//
// An event goes to every group, in the order of its key, and each group remembers how far it has come:
//
//	producer, err := client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true})
//	err = producer.SendSync(ctx, &mq.Record{Topic: "orders", Key: []byte("ann"), Value: []byte("one tea")})
//	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
//	err = consumer.Handle(ctx, mq.HandleConfig{}, bill)
//
// [Client.WaitIdle] returns when all jobs and events that are ready have been handled. Under "mem:" nothing outlasts
// Shutdown, so call WaitIdle first.
//
// A test opens "mem:", or takes three brokers from [github.com/vivarium-go/vivarium/mq/mqtest]:
//
//	cluster := mqtest.Start(t)
//	client := cluster.Connect()
//	cluster.Kill(1)
//
// # Which way to consume
//
//	for                                       | use              | progress is stored
//	------------------------------------------|------------------|---------------------------------
//	jobs, each with its own retries           | Queue.Receive    | by the handler's result
//	jobs that other goroutines finish         | Queue.Messages   | by Message.Settle
//	events in order                           | Consumer.Handle  | every second, and at the end
//	events in your own loop, or a replay      | Consumer.Records | by Commit or AutoCommitInterval
//	events that become events, exactly once   | Producer.Process | in the output's transaction
//	events that change a key's value, once    | Table.Process    | with the value, events and jobs
//	the latest value of each key              | package table    | never: each start reads all keys
//	notices for whoever listens now           | Relay.Subscribe  | never: nothing is stored
//
// # Running brokers
//
// Topics are kept in partitions, each on one or more brokers. The brokers speak the protocol of Apache Kafka, so its
// clients work on them, also with TLS, SASL, ACLs and quotas ([the page on security]). They keep their metadata in a
// ZooKeeper ensemble: package zk's, or any other from 3.6 on.
//
//   - [Open] starts one broker, or a node of a cluster that one secret closes. [Client.Embedded] reaches it for health,
//     metrics, the console and gateways.
//   - [StartCluster] starts any number in this process, with every setting.
//   - [StartNode] starts this machine's broker and ZooKeeper server in a cluster of several ([the page on nodes]).
//   - [StartBroker] starts one broker on an existing ensemble. [LoadConfig] reads its server.properties.
//
// # Calls that only tools need
//
// A service can skip these. The command, the console, backups and the gateways are built on them.
//
//   - Raw requests and copying: [Client.RoundTrip], [Client.NewProducerID], [Client.SendSequenced],
//     [Client.ShareStates], [Client.SetShareStates], [Client.DelayedMessages], [Queue.Grant], [DecodeBatch].
//   - Moving replicas: [Client.Reassign], [Client.ElectLeaders], [Client.DrainBroker], [Client.RemoveNode],
//     [Client.SpreadPartitions], [Client.LogDirs], [Client.MoveToLogDir].
//   - Rights and settings: the methods of [Client] for ACLs, quotas, SCRAM users and configs.
//   - A stopped broker's files: [CheckDataDir], [ListDataDir], [RepairDataDir], [RecoverTopics].
//
// # Producing
//
// [Producer.Send] adds a record to its
// partition's batch and calls back when every in-sync replica has it;
// [Producer.SendSync] waits for that. Batches form by themselves while others are
// in flight. The producer is idempotent: what it sends again after a lost response
// or a change of leader is written once, in order.
//
// # Consuming
//
// A [Consumer] is a member of a group, or reads given partitions. A record and its bytes may be kept.
//
// [Consumer.Commit] covers the records whose loop body has ended. In a rebalance
// the body that runs is waited for, and nothing more of a partition that was given
// away is yielded. Delivery is at least once: what was consumed and not committed
// comes again when a member dies.
//
// Groups use the classic protocol or that of KIP-848, in which only the partitions
// that move are stopped: see [GroupProtocol] and [the page on events].
//
// A group without a committed offset starts where AutoOffsetReset says. The
// consumer commits that position as soon as it knows it, also for callers that
// commit by hand, so that what is written while members restart, join or leave is
// not skipped under [ResetLatest]. A consumer that is to begin at the end each time
// reads without a group.
//
// # Exactly once
//
// A producer with a TransactionalID writes in transactions. [Producer.Process] is the loop of a program that
// consumes, processes and produces: what it writes, and how far it has read, are committed together.
//
//	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, Isolation: mq.ReadCommitted})
//	if err != nil {
//		panic(err)
//	}
//	producer, err := client.NewProducer(mq.ProducerConfig{TransactionalID: "billing-1"}) // one for each running instance
//	if err != nil {
//		panic(err)
//	}
//	err = producer.Process(ctx, consumer, func(tx *mq.Transaction, order *mq.Record) error {
//		return tx.Send(&mq.Record{Topic: "invoices", Key: order.Key, Value: fmt.Appendf(nil, "%s, to be paid", order.Value)})
//	})
//
// [Producer.Transact] commits any records together, to any topics. Consumers see only
// committed ones under [ReadCommitted].
//
// Table.Process of package [github.com/vivarium-go/vivarium/mq/table] adds state: a key's value is committed with the
// events and jobs that its change causes. The program examples/checkout keeps orders that way.
//
// # Queues
//
// A [Queue] is for messages that are handled one by one: one receiver gets each, the handler's result is its verdict,
// and what fails comes again later and in the end goes to the dead letters. [Message] has delays, priorities and a time
// to live, [QueueConfig] filters, order by key and a window for duplicates. [Client.Request] asks a queue's receivers,
// and [Consumer.Handle] has retries and dead letters for streams. See
// [the page on queues] and [their rules]. [Queue.SendIn] sends in a transaction, and package periodic by a schedule.
// [Client.Queues] counts messages; for that, [Queue.Purge] and [Queue.Delete] see [the page on managing queues].
//
// A [Relay] stores nothing: it publishes to the subscribers that are connected, and sends them requests, at most once.
// See [the page on relays].
//
// # A bus inside a service
//
// ClientConfig.OnSend and OnHandle are hooks around all sending and handling, for traces and metrics; see [Operation].
// Package typed sends and handles Go values, and package table keeps a compacted topic as a map. See
// [the page on tracing], and [the page on embedding] for a process that runs its own broker.
//
// # What is promised
//
//   - A record acknowledged with [AcksAll], the default, was synced to disk by
//     every in-sync replica, min.insync.replicas of them at least, and stays at its
//     offset whichever of the others die. Topics that set flush.messages above 1
//     rely on replication and the page cache, as Apache Kafka does by default;
//     flush.ms bounds for how long.
//     Their records survive processes that are killed. After a machine went down
//     its replicas get what they lack from others; a partition whose last in-sync
//     replica was there stays without a leader until [Client.ElectLeaders] accepts
//     what it has.
//   - A record that only its leader has acknowledged is lost if another replica
//     takes over before it has copied it, as it does within milliseconds of a kill
//     ([the page on faults]).
//   - Offsets are given once and rise; an idempotent producer's records are in the
//     log once, and in the order of Send.
//   - A consumer sees only what every in-sync replica has, and under
//     [ReadCommitted] only what no open transaction may still take back.
//   - In a group a partition has one owner at a time; a member that the group has
//     given up cannot commit.
//   - A write whose response was lost has an unknown outcome, and its error says so:
//     [ErrUnknownOutcome].
//
// # Limits
//
// A topic has 20,000 partitions at most, and a cluster 200,000
// (Config.ClusterPartitionsMax). One request creates up to 10,000 topics with
// 100,000 partitions. A Produce request has 100 MiB at most
// (Config.SocketRequestBytesMax), which also bounds max.message.bytes, and any other
// 4 MiB. A broker keeps 10,000 connections (Config.MaxConnections); [Connect] fails
// at once if it has no space. The compressed batches of a Produce request inflate to
// 64 MiB each, and together to about 128 MiB plus 8 times their size; producers send
// the rest again. Each partition of the coordinators' topics holds 100,000 groups of
// a kind (Config.GroupsMax), or transactional ids (Config.TransactionalIDsMax), and a
// cluster as many queues. Their names have 1,024 bytes at most, a topic's 249.
// Each refusal names its limit. The others are fields of
// [Config] too.
//
// # Errors
//
// Those of the protocol are constants of type [Error], to be tested with
// errors.Is; most calls wrap them in an [*OpError] that names what was done to
// what. After Close every call returns [ErrClosed].
//
// [The design] is for those who change this package.
//
// [the page on security]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/reference/security.md
// [the page on nodes]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/operations/nodes.md
// [the page on events]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/events.md
// [the page on queues]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/queues.md
// [their rules]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/reference/queues.md
// [the page on managing queues]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/managing-queues.md
// [the page on relays]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/relay.md
// [the page on tracing]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/tracing.md
// [the page on embedding]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/embedded.md
// [the page on faults]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/operations/faults.md
// [The design]: https://github.com/vivarium-go/vivarium/blob/main/mq/DESIGN.md
package mq

// The files of this package lie in layers, the highest first. A file uses only its own layer and those below.
// TestUsesGoDown in internal/tidy checks that, and lists the exceptions.
//
//	opening     open*.go
//	servers     broker.go cluster.go node.go fronts.go config*.go
//	shutdown    shutdown.go idle*.go
//	relays      relay*.go
//	queues      queue*.go
//	records     producer*.go consumer*.go transaction*.go dead_letters.go
//	admin       admin*.go
//	client      client*.go
//	vocabulary  types.go errors.go verdict.go hooks.go callback.go network.go security.go
