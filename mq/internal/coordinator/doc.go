// Package coordinator carries replicated state: a state machine whose changes are records of a partition of an internal topic, on the broker
// that leads this partition, for one leader epoch. When the partition moves, the next leader's machine begins with what the log holds.
//
// The state machines (package fsm) are pure: classic consumer groups (group.Groups) on __consumer_offsets. This package has the
// goroutines, the mutex and the log:
//
//	coordinator.go  follows the roles of a topic's partitions: a Shard for each that the broker leads
//	shard.go        one machine: requests and replies; writes queue here
//	load.go         reads the partition at first
//	log.go          appends what is queued, many writes as one batch
//
// A request reaches its machine by Shard.Do, or by Ask if its reply comes later. The machine's writes are appended in the shard's leader epoch
// only, so that a broker that does not know yet that it has been replaced changes nothing.
package coordinator
