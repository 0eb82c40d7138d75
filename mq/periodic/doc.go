// Package periodic sends a message to a queue on a schedule, which is an interval or a cron expression. Each scheduled
// time is called a tick. Every instance of a program may call [Run] with the same [Config]: each tick is sent exactly
// once, even if processes and brokers are killed.
//
// The last tick that was sent is stored in the topic "periodic." + [Config.Name], in the same transaction as the tick's
// message. The transactional id has the same name. One process sends the ticks, and the others take over when a tick is
// one to two seconds late.
//
// The package works on Apache Kafka too. For schedules that are set at run time, use mq.Message.Repeat instead. See
// [the page on schedules].
//
// [the page on schedules]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/periodic.md
package periodic
