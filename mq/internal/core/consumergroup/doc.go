// Package consumergroup implements the consumer group protocol of KIP-848 as a pure state machine: the coordinator
// assigns partitions, and heartbeats tell members what to revoke and take. Only members that lose partitions pause.
//
// # Epochs
//
// A group's epoch grows whenever members, subscriptions or topics change, and a target assignment is computed for it.
// Each member reconciles with that target independently, through its heartbeats (reconcile.go):
//
//	         must revoke partitions               has revoked them
//	stable ─────────────────────────────► revoking ─────────────────┐
//	   ▲ │                                                          │
//	   │ │ nothing to revoke                                        ▼
//	   │ └────────────────────────────────────► enters the target's epoch, takes the free partitions
//	   │                                                            │
//	   │       owns its whole target                                │ other members still own the rest
//	   └────────────────────────────────────── awaiting ◄───────────┘
//
// A partition is free once its owner has confirmed the revocation, left or timed out, so it has at most one owner.
//
// # Classic members
//
// The first member of this protocol upgrades a classic group, and the group downgrades when the last one leaves
// (migrate.go). In between, classic members reconcile through their own requests (classic.go). Partitions stay with
// their owners across both moves.
//
// # Records
//
// Groups is the state machine of __consumer_offsets (package coordinator). It holds these groups, the members of share
// groups (share.go), and classic groups (package classicgroup), which store all offsets. Each part of a group is a
// record in Kafka's format (records.go). A change is made in memory and then written, and the response waits until the
// records are replicated. If the write fails, the member is told to retry and the records are written again.
//
// A large group needs several writes to change protocol. On loading, the later of two records decides the protocol: the
// classic group's record or the group epoch's. An upgrade writes the members first, and the epoch once they are
// replicated. A downgrade writes the classic record first, and then deletes the members' records. Until the ensuing
// rebalance ends, each member may commit in its own epoch; otherwise a lagging member would lose its last commit. The
// next coordinator deletes the records that an unfinished migration has left.
package consumergroup
