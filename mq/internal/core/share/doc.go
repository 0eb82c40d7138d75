// Package share has what clients and brokers must agree on about share groups (KIP-932): the headers of records, the
// settings of groups and topics, and the formats of what is sent and saved. It is pure. Package sharepartition has the
// state machines that decide which member gets which record.
//
// A queue is a share group, and a receiver is a member that uses package mq.
//
// # Records
//
//	headers.go   the headers that mean something to a queue, and those of a dead letter
//	marks.go     the guarantees that a sender asks for on its records
//	clock.go     the times of sending and of the append, and their correction after a step of the clock
//	page.go      decoded records of a log
//	takes.go     which records are for a group, by filter.go and key_pattern.go; interest.go sums that up for a reader
//	batch_id.go  how a broker writes dead letters and delayed messages once
//
// # Settings
//
//	settings.go         the settings of a group and of its topics
//	registry.go         what the receivers ask for (receiver_config.go); registry_update.go maintains that list
//	placeholder.go      the entry of a queue that has had no receiver yet
//	sources.go          whose dead letters a topic holds; awaited.go lists the job queues that a topic waits for
//	priority_topics.go  the names of the topics of priorities; process.go has those of Table.Process
//	topic_condition.go  what must still be true of a topic when a client changes it
//	redriven.go         which dead letters were sent back
//
// # Requests and saved state
//
//	fetch_modes.go   how a fetch treats retries and suspects; notice.go has what its response adds
//	verdicts.go      acknowledgements
//	locks.go         requests for locks that an earlier leader has granted
//	renewal.go       renewals of members' sessions
//	precondition.go  what must be true of a queue when a sender writes to it
//	reports.go       counts and states for administrators; outcomes.go has the counts for metrics
//	needs.go         what groups still need of a log; needs_offsets.go and needs_records.go have that for thinning
//	state.go         a group's progress in a partition; calls.go has the requests that read and save it
//	codec.go         the binary formats; error_table.go has that of the records' last errors
//
// # A receiver's choices
//
//	turns.go    which priority a receiver serves next
//	pace.go     how much it fetches ahead, and when
//	balance.go  how it divides its time between retries and new records
package share
