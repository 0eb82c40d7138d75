// Package queuehost runs share groups and delayed messages on a broker. It gives the state machines of packages
// sharepartition and delay their goroutines, logs and clocks, and reaches the broker through a Cluster.
//
// A queue is a share group (KIP-932). The broker that leads a topic partition hands out its records, and saves each
// group's progress at the share coordinator, here called the store. A Service owns the members' share sessions, and one
// value of type partition for each pair of a group and a topic partition in use. It runs these goroutines:
//
//   - Each partition has one that claims the saved progress, which fences the previous leader, and then saves changes.
//     A second one runs while there are dead letters to write.
//   - A mover appends delayed messages to their topics when they are due. There is one for each partition of
//     __delayed_messages that the broker leads (delays.go).
//   - The sweeper expires messages and deletes finished records, even if nobody fetches (sweep.go, watch.go). Before it
//     deletes, it asks the other brokers which records their groups still need (needs.go).
//   - A queue that keeps old ids has one, once a day, that searches for the messages which repeat them (id_search.go).
//   - One goroutine wakes waiting fetches when settings, ACLs or leaders change (review.go).
//   - Where many groups with filters wait at the end of one log, a dispatcher reads it once for all (dispatch.go).
//   - Each administrative request (package queueadmin) has its own (manage.go, manage_attempts.go, manage_delays.go,
//     index.go).
//
// Lock order: session.mu, Service.mu, partition.mu, waitQueue.mu. None is held during a read of a log or a request to
// another broker. dispatcher.mu comes after session.mu, and before a replica's mutex and waitQueue.mu. A
// replica calls waitQueue.Wake with its own mutex held.
package queuehost
