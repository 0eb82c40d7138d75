// Package sharepartition decides which member of a share group (KIP-932) gets which record, as pure state machines.
// Package queuehost runs them. Package share has the settings and headers that they go by, and the formats of what they
// save.
//
// A Partition is one group's progress in one partition, on the broker that leads the partition. It reads the log once,
// up to an offset called firstUnread, and keeps an entry for each record below it that is not finished:
//
//	           its key is free              a member fetches            verdict, or the lock ends
//	blocked ───────────────────► free ───────────────────────► locked ───────────────────────────► saving ──► gone
//	                              ▲                                                                 │ │ ▲
//	                              └────────────── waiting ◄──────────────── released ───────────────┘ ▼ │ dead letter written
//	                                    due                                                          dying
//
// A record is blocked only if it is ordered by key, and an earlier record of its key is unfinished. A verdict
// is the member's acknowledgement: accept, release for a retry, or reject. It takes effect when it is saved: only then
// is the record redelivered, or the next one of its key delivered. A record that the group gives up is dying until its
// dead letter, a report in another topic, is written.
//
// The diagram leaves out two variants of free. An entry is retryable after a wait, so that retries and new records can
// take turns. And the later records of a busy key may have no entries, and stay in the log as the key's backlog. The
// key's first entry is starved while the next of those records must still be read.
//
// Locks are in the leader's memory, and end with it or with the member's connection. There are two exceptions: a member
// may reclaim its lock, and a group may ask for durable locks, which are saved before the record goes out.
//
// A suspect is a record that may have been in flight when its member or its leader crashed, and so may be the cause. It
// stays one until a handler returns from it. After several crashes a suspect waits, and then has its last tries: the
// deliveries in which another crash leads to giving it up.
//
// The Store keeps what Partitions save, as the state machine of __share_group_state (package coordinator). A new
// leader's Partition begins by claiming its share.State. From then on the Store refuses the former leader's writes.
//
// # Files
//
// A queue is a share group, and a receiver is a member that uses package mq.
//
//	partition.go    entries, their phases and timers; changes.go saves them
//	acquire.go      fetches; page_reads.go says which records of the log they need
//	admission.go    which records are for the group; duplicates.go remembers their ids
//	selection.go    members with different filters; unwanted.go has the jobs that no filter matches
//	retries.go      the turns of records whose wait is over
//	acknowledge.go  verdicts; unsaved_accepts.go lets accepts take effect before they are saved
//	suspects.go     how long suspects wait, and when they are given up; suspect_window.go finds them after a crash
//	reclaim.go      locks that outlive their leader or connection; durable_locks.go has those that a leader waits out
//	backlog.go      the records of busy keys, which have no entries
//	key_turns.go    keys that take turns; key_rotation.go picks the next key
//	coalesce.go     one run for several equal records; covers.go remembers those runs
//	versions.go     the records with share.HeaderReplace and one id, which run one at a time
//	letters.go      dead letters
//	steps.go        steps of the clock
//	upkeep.go       expiry and losses without a fetch
//	needs_report.go which records and ids the groups still need of a log
//	id_search.go    which old ids a delayed or unread message has
//	counts.go       counts; purge.go purges
//	attempts.go     lists of running and retrying records, and retries ahead of time
//	last_errors.go  the errors of unfinished records; store_erasure.go erases those of finished ones
//	provisional.go  records that were read before a receiver asked for its guarantees
//	status.go       what has become of one record; cancel.go cancels it, and cancel_key.go all records of a key
//	store.go        the Store; history.go holds a state as a snapshot and its changes
package sharepartition
