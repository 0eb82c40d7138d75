// Package fetchlimit bounds the messages that a gateway's receivers have fetched and not yet handed out. A gateway has
// thousands of receivers, and each fetch may bring megabytes for a peer that has stopped reading.
//
// Each mq.Client has a [Limit]. A gateway has a client for each user, so it gives their limits a common parent. It
// passes a limit in the context of mq.Connect, which keeps this type out of the exported API.
package fetchlimit
