// Package queuesim has tests only. They run the state machines of packages sharepartition and delay under faults, on
// one goroutine and by a seed: leaders and stores are replaced, calls are lost, repeated and late, writes fail, logs
// are compacted, clocks jump, and members accept, release, reject, renew, hang and leave. A fleet of real receivers
// (package receive), in a configuration that the seed chooses, runs jobs through crashes, drains and changes of leader.
package queuesim
