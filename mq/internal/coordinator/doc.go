// Package coordinator runs replicated state machines (package fsm). A machine's changes are records of a partition of
// an internal topic. It runs on the partition's leader for one leader epoch, and the next leader rebuilds it from the
// log. The machines are pure; this package has the goroutines, the mutex and the log:
//
//	coordinator.go  follows the roles of a topic's partitions: a Shard for each that the broker leads
//	shard.go        one machine: requests and replies; writes queue here
//	load.go         reads the partition at first
//	log.go          appends what is queued, many writes as one batch
//	tick.go         advances the machines' time, more often while a request waits
//
// A request reaches its machine through Shard.Do, or through Ask if the reply comes later. Writes are appended only in
// the shard's leader epoch, so a deposed leader changes nothing.
package coordinator
