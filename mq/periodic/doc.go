// Package periodic sends a message to a queue on a schedule, which is an interval or a cron expression. Each scheduled
// time is called a tick. Every instance of a program may call [Run] with the same [Config]: each tick is sent exactly
// once, even if processes and brokers are killed.
//
// The last tick that was sent is stored in the topic "periodic." + [Config.Name], in the same transaction as the tick's
// message. Before a process sends, it takes over the transactional id with the same name as that topic, which fences
// all other processes, and then reads the topic. The process that started or sent most recently sends each tick on
// time. The other processes check one to two seconds later, and take over if the tick is missing.
//
// The package uses only the exported API of package mq, and works on Apache Kafka too. For schedules that are set at
// run time, use mq.Message.Repeat instead. See [the page on schedules].
//
// [the page on schedules]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/periodic.md
package periodic
