// Package consumergroup is the consumer group protocol of KIP-848, as a pure state machine: the coordinator assigns the partitions, and members learn by
// heartbeats what to give back and what to take. Nobody stops for a rebalance who has nothing to give.
//
// # Epochs
//
// A group has an epoch that grows whenever members, subscriptions or topics change. For the newest epoch a target is computed: what each member is to
// have. Each member follows to that epoch on its own, in the heartbeats that it sends (reconcile.go):
//
//	         has something to give back            has given it back
//	settled ────────────────────────────► revoking ─────────────────┐
//	   ▲ │                                                          │
//	   │ │ nothing to give back                                     ▼
//	   │ └────────────────────────────────────► in the target's epoch, with what is free
//	   │                                                            │
//	   │             all is free                                    │ others have some of it
//	   └────────────────────────────────────── awaiting ◄───────────┘
//
// A partition is free when the member that had it has said that it has given it back, has left, or is taken for dead. So it has one owner at most.
//
// # Classic members
//
// The first member of this protocol upgrades a classic group, and the group is classic again when the last one has gone (migrate.go). In between classic
// members take the same steps as the others, by the requests that they know (classic.go). Partitions stay with their owners across both moves.
//
// # Records
//
// Groups are the state machine of __consumer_offsets (package coordinator): these groups, and classic ones (package group), which keep the offsets of both. Each
// part of a group is a record, in Kafka's format (records.go). A change takes place in memory, then the records that it concerns are written, and what the
// member is told waits until they are replicated. If they are not, it is told to come again, and they are written again.
//
// Share groups have their names and members here too (share.go).
package consumergroup
