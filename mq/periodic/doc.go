// Package periodic sends a message to a queue at the ticks of an interval or a cron expression. Every instance of a
// program may call [Run] with the same [Config]: each tick is sent once, also when processes and brokers are killed.
//
// The last tick that was sent is stored in the topic "periodic." + [Config.Name], in one transaction with its message.
// Each process that is about to send takes over the transactional id of the same name, which fences all others, and
// then reads that topic. The process that started or sent last sends on time. The others look one to two seconds
// later, and take its place if the tick is missing.
//
// The package uses only the exported API of package mq, and works on Apache Kafka too. See [the page on schedules].
//
// [the page on schedules]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/periodic.md
package periodic
