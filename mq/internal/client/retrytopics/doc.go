// Package retrytopics decides what a queue's client does on Apache Kafka about the messages that fail or must wait. It
// is pure: the files queue_apache*.go of package mq do the reading and writing.
//
// Apache Kafka gives a message up even if it cannot write the dead letter. It cannot delay a delivery, and it delivers
// nothing that lies too far beyond an unfinished record. So the receiver replaces a failed message with a new record,
// and accepts the message only after that record is acknowledged (R40):
//
//	a message that is given up ─────────────────────────► the dead-letter topic
//	a job that is retried ───────► the waiting topic ───► the retry topic of its priority
//	a job that is sent delayed ──► the waiting topic ───► the queue's topic of its priority
//
// Times are Unix milliseconds, and durations are milliseconds.
//
// # Files
//
//	policy.go   which record replaces a failed message, and which verdict follows
//	suspects.go what becomes of a record whose deliveries have ended without a verdict
//	headers.go  what a waiting job and a retry carry
//	move.go     how long a record stays in the waiting topic, and where it goes then
//	topics.go   the names of the topics, and the settings that they need
//	count.go    how many jobs are unfinished, and whether one job blocks its partition
package retrytopics
