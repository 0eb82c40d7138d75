// Package replicastate is the state machine of one partition's replica on one broker: its role, its log end, its high
// watermark and, while it leads, the in-sync replicas. It does no I/O. Its caller uses it under the
// partition's lock, carries out what [Replica.Ready] says, and reports back.
//
// # Roles
//
// [Replica.SetState] hands over the partition's state znode with its version, whenever a watch, a scan or a read shows
// one; older versions are ignored. The replica leads if the state names this broker in this incarnation; else it
// follows the leader named, or waits if there is none. [Ready.Role] tells the caller what changed.
//
// # Trust in the log
//
// A log that an earlier process wrote may have been cut, or replaced by an older copy (R17). If its replica is elected
// before it has caught up with a leader, it takes the role Comparing, as it also does after an unclean election. The
// other replicas' fetches say where their logs end, and the replica with the best log leads. compare.go has the rules,
// and trust.go the evidence. A replica that may have lost records leaves the ISR. The last member cannot leave, so the
// state lists it as untrusted, and only an unclean election lets it lead.
//
// # Sick brokers and lapsed sessions
//
// A leader drops sick followers at once, and drops no follower while it is sick itself. While it may have been
// replaced, it is suspended, and refuses clients (R18). A suspension does not change the role, and ends when the
// followers fetch again. See fitness.go and suspension.go.
//
// # Damaged logs
//
// The partition's state lists the replicas whose files are damaged (R19). The list keeps them out of the ISR, and
// orders their repairs; repair.go has the steps.
//
// # Changing the log
//
// The log belongs to the caller. Each change of it is bracketed, so that a role never changes in the middle:
//
//	epoch, code := r.BeginAppend(expected, acksAll)   // a leader's produce; the caller stamps the batches with epoch
//	action := r.HandleFetch(answer, records)          // a follower's fetch: append, truncate or reset
//	… the caller writes to the log, with or without the partition's lock …
//	r.EndAppend(end)                                  // or EndTruncate, EndReset, Fail
//
// Between begin and end no other change of the log may begin (BeginAppend answers Busy), and a newer state is kept
// until the end. After an append the caller starts a sync of its log and reports [Replica.Synced]. On a topic that
// relaxes flush (Config.Durable false) nothing waits for it.
//
// # High watermark
//
// The leader's high watermark is the least synced end of every member of the committed ISR and of any ISR whose write
// may yet take effect (R10). It needs min.insync.replicas members in the committed ISR, and counts a follower only once
// that one has fetched in this leader epoch. A follower's high watermark is what its leader said, at most its own log
// end. [Replica.WaitAll] and [Replica.WaitSynced] queue the responses to producers; [Ready.Acks] releases them.
//
// # The ISR
//
// The leader changes the ISR with a conditional write of the partition's state ([Ready.Write]), which the caller
// carries out as one multi ([StateOps]). isr.go has the steps.
//
// A Replica is not safe for concurrent use. It allocates nothing for appends, fetches and acknowledgements.
//
// # Comparisons in the partition's state
//
// The elected replica compares the logs, whereas in KIP-966 the controller does. Followers' fetches name their last
// epoch and end in every release, so a start with all replicas costs no request and no write. Any other outcome is a
// write that names the best logs as the ISR. A replica that only overrules absent ones begins the next epoch itself,
// because a controller of an earlier release would drop these fields of the state in an election:
//
//   - overruled lists the replicas that may have acknowledged records which the leader lacks. A follower's own high
//     watermark cannot tell, since it lags and is saved late.
//   - inherited keeps uncommitted records of a later epoch from outranking committed ones (see mayCommit).
//   - pending hides the leader from clients during an unclean election, and while it lacks records.
//   - log_start keeps deleted records from returning with a replica that was down when they were deleted. An overruled
//     replica's start counts only if its log is known to be part of the best one.
package replicastate
