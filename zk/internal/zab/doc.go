// Package zab is ZooKeeper's atomic broadcast as a pure state machine: fast leader election, discovery, synchronization
// and broadcast, without a clock, a socket or a file.
//
// # Using a Peer
//
// One goroutine owns a Peer. It creates it with what its disk holds, feeds it events (Tick, Step, Unreachable,
// Propose, Barrier, Persisted, SnapshotTaken), and after each event, or a batch of them, takes its output:
//
//	for rd, ok := p.Ready(); ok; rd, ok = p.Ready() {
//		// 1. start rd.Persist; once durable: send rd.AfterSync, then call p.Persisted from the owning goroutine
//		// 2. send rd.Messages, apply rd.Committed, answer rd.Barriers, take rd.SnapshotsWanted, read rd.HistoryWanted
//		// 3. act on rd.Memberships and rd.Role
//	}
//
// The caller does the I/O. It has these duties:
//
//   - Messages to one destination leave in the order handed out. They may be lost, but what one connection
//     delivers, it delivers in order and unduplicated. Whatever arrives goes to Step; the connection must have
//     proved that From is true.
//   - A Write is durable as a whole before AfterSync leaves and Persisted is called. After an error nothing of
//     AfterSync leaves. The caller either repeats the write, which the peer sees as a stall, or passes the error to
//     Persisted: the peer then fails for good, and a new one starts from the disk.
//   - When a connection to a peer breaks, or a dial is refused, call Unreachable. That makes failover take
//     milliseconds; without it everything still happens, after SyncLimitTicks.
//   - MsgSnap carries Message.Snapshot, whose bytes the caller streams. The receiving server steps the message when all
//     of them have arrived (not yet installed: that is a WriteSnapshot), and calls Heard meanwhile on both sides.
//   - Recovery yields the newest durable snapshot and the log entries above its zxid, nothing else. All fields of
//     Epochs live in one file, replaced atomically.
//   - A peer's process that starts again gets a fresh Rand.
//   - While Unproven reports true, propose something (see "Configurations").
//   - While MaySkipTicks reports true the caller may sleep through ticks, and report them with SkippedTicks.
//
// # States
//
// A peer is in one of these states. In the phase "drain" it waits for an outstanding write, so that every vote and
// every handshake describes only the durable log. A session is one attempt of a learner to follow a leader, from
// FOLLOWERINFO on; it has nothing to do with clients' sessions.
//
//	LOOKING    drain → electing → LEADING or FOLLOWING
//	FOLLOWING  drain → discovery (FOLLOWERINFO sent) → accepting (acceptedEpoch being written) → synchronizing
//	           (ACKEPOCH sent; DIFF, TRUNC or SNAP, PROPOSALs, NEWLEADER) → established (UPTODATE seen)
//	LEADING    discovery (collecting FOLLOWERINFO) → accepting (acceptedEpoch being written) → promising (LEADERINFO
//	           sent, collecting ACKEPOCH) → synchronizing (currentEpoch being written, NEWLEADER sent) → established
//	           → draining (the epoch's zxids are used up)
//	FAILED     for good
//
// Any state but FAILED can return to LOOKING. A follower does so when its leader is unreachable, is silent for
// SyncLimitTicks, is looking itself (but see isLateVoteAtObserver), or proposes an epoch below the accepted one. A
// leader does so when:
//   - it has had no quorum for SyncLimitTicks (InitLimitTicks before it is established), or for two pings if the
//     followers' connections have ended;
//   - it is not yet established and meets a learner that is ahead of it, or such a vote. A vote of an earlier round
//     counts only after SyncLimitTicks without progress;
//   - it is not yet established, has made no progress for two pings, and finds an established leader by asking;
//   - it has not heard a quorum for two pings, and finds an established leader of a later epoch by asking;
//   - it meets a learner that has accepted a later epoch (but see "After a start");
//   - its own disk is so far behind the quorum's that it would run out of memory.
//
// The rules of "Disks that stall" apply to both.
//
// # Events and effects
//
// An arrow means that the write on its left is durable before the next effect. To hand out, or deliver, an entry is to
// put it into Ready.Committed.
//
//	event                    effects
//	LEADERINFO e             write acceptedEpoch e → ACKEPOCH
//	DIFF                     none
//	TRUNC z                  write truncate z
//	SNAP z                   write snapshot z
//	PROPOSAL                 (queued: one write at a time takes all that is queued) write entries → ACK, but no ACK
//	                         before that of NEWLEADER
//	NEWLEADER                all entries up to it durable → write currentEpoch → ACK
//	UPTODATE, COMMIT         hand out what is committed and durable here
//	Propose                  PROPOSAL to all synchronized learners at once, or once durable (Config.PersistFirst); write
//	                         entries as soon as no write is outstanding; an ACK of its own when durable
//	a quorum of ACKs         hand out what is durable here; COMMIT, on a PROPOSAL that leaves anyway if there is one
//	PROPOSAL, FlagDurable    write entries → ACK, and hand them out, if follower and leader are a quorum
//
// # Invariants
//
//   - The window is the history in memory: the entries above a zxid, its base. Without its unwritten tail, the window
//     equals the durable log above the base.
//   - delivered <= durable <= last, delivered <= committed <= last. Hence truncation never touches what was delivered.
//   - A promise (ACKEPOCH) for epoch e counts for one leader only: the one from which e was accepted.
//   - NEWLEADER of epoch e is sent only after a quorum has promised e, none of which was ahead of the leader; a
//     learner ahead of a leader not yet established makes it step down. So every quorum that acknowledges
//     NEWLEADER consists of servers none of which holds a committed entry that the leader lacks.
//   - An ACK is sent only by a learner whose currentEpoch is the leader's epoch, durably.
//   - An entry is committed as soon as it is on the disks of a quorum that acknowledged NEWLEADER, whenever the ACKs
//     arrive.
//
// The last rule allows a shortcut where leader and follower are a quorum, as in an ensemble of three. FlagDurable tells
// the follower that the leader's disk holds an entry. The follower delivers the entry once its own disk holds it too,
// unless a configuration is pending. It says so in its ACK, and gets no COMMIT. It may thus deliver before the leader
// does. So Barrier, which serves a client's sync, covers all entries on the leader's disk.
//
// # Finding the common prefix
//
// Within an epoch all logs are prefixes of what its leader broadcast, starting at counter 1. So ACKEPOCH carries the
// start of the learner's log, and its last zxid in each epoch. The common prefix ends in the latest epoch that both
// logs hold, at the lower of their last zxids. If the learner's epochs end at 1:9 and 2:4, and the leader's at 1:7 and
// 3:5, it ends at 1:7. That is exact, where ZooKeeper compares one zxid and falls back to SNAP across epochs.
//
// A learner whose common prefix ends below the window's base may get SNAP (see "Catching up"). WriteSnapshot first
// removes its entries above that base. The remaining entries lie below the snapshot, so a crash between the steps is
// harmless. The removal is only a precaution: the base is committed, so a learner that lacks it holds nothing above it.
//
// # Servers that have lost their disks (R3)
//
// A server whose disk was wiped has forgotten what it promised and acknowledged. The voter mark (Epochs.VoterMark) is a
// stored flag which says that a server has forgotten nothing. Without that mark a server neither votes nor
// acknowledges. It regains the mark in three steps:
//
//  1. It asks an established leader for a session.
//  2. The leader has a quorum of *other* voters confirm that they still follow, by a new round of pings.
//  3. The server synchronizes. When all history is durable, it sets the mark in the same write as currentEpoch.
//
// Step 2 is needed because the server may have helped to depose this leader before it forgot, and the leader may not
// know yet. A quorum that did so would share a server with the quorum of step 2, and that server would not confirm
// (testdata/r3-stale-leader.txt, testdata/mutants/r3confirm.mutant).
//
// Recovered.Bootstrap exempts the servers of a new ensemble from this rule. The caller must keep that flag on disk
// until the first epochs are written, and no longer.
//
// Recovered.Newcomer exempts an empty server whose vote has never counted, provided that every server with any history
// has all of it. That is so when one server grows to three, or a sole survivor gets new peers. (With several former
// voters, one that has missed entries could be elected by the newcomers.) A newcomer votes only for a server that has
// history, since an empty leader would erase it (testdata/newcomers.txt, testdata/mutants/newcomer.mutant). It becomes
// a regular voter when it is synchronized. A newcomer that restarts after a leader was established is no longer exempt,
// because others may have counted on it.
//
// Recovered.Repairing cancels both exemptions (R19): a server that has set damaged files aside knows that it has
// forgotten something (testdata/mutants/repair-new.mutant).
//
// # Disks that stall
//
// A write that has been outstanding for Config.StallTicks is stalled (stall.go). The server stands aside only on
// evidence that the others do better without it. It then goes to LOOKING, and has no vote until the write ends.
//
//   - An established leader or learner stands aside once a quorum has committed what its disk lacks. It first waits
//     for StallTicks and twice the time that the quorum took. Without such a quorum it stays, so a lone server, or an
//     ensemble whose disks all stall, keeps its roles and its sessions.
//   - A leader that is not yet established has no such evidence. It stands aside if the other voters are a quorum, but
//     first allows its write twice the time that the previous one took. So if all disks are slow, each server yields
//     only once.
//   - With Config.PersistFirst a leader whose write is slow proposes without waiting for it, to get the evidence.
//
// # What a server does not give up
//
// Recovered.Committed is how far a server knows its log to be committed when it starts. TRUNC and SNAP below that are
// refused, and the peer fails with a DivergedError: the leader that sends them has another history. The caller decides
// whether to set its own aside and start over with an empty one.
//
// # After a start
//
// A disk may be an older copy, or may have lost synced entries, and its server cannot tell. So until a voter has been
// synchronized once since its start, it leads or follows only if one of these holds (start.go):
//
//   - A quorum without it follows that leader already.
//   - It has heard every voter, and none is ahead of the leader. The leader's epoch must be above all that any of them
//     has accepted, since this server may have forgotten a promise.
//   - It has waited Config.StartWaitTicks for the missing voters. Those may hold entries of epochs that it does not
//     know, and a zxid must never stand for two entries. So it makes the leader skip epochs: in FOLLOWERINFO it adds
//     EpochGapMin and a random number to its accepted epoch.
//
// Recovered.EpochStart is where the log ended when currentEpoch was written. A log that now ends before it has lost
// entries, so the server votes with the epoch of its last entry instead of currentEpoch.
//
// A voter that comes after StartWaitTicks may hold entries that the ensemble now lacks. If its current epoch is below
// the leader's, TRUNC or SNAP tell it so. If it is above, the leader might be a deposed one. The leader stays while it
// has a quorum, and the late server probes: it asks for a session as a wiped server does (R3). A LEADERINFO proves that
// a quorum of others still follows, so that the later epoch was abandoned, and the peer fails with a DivergedError.
//
// # Elections
//
// Elections work like ZooKeeper's fast leader election, with two differences that make them quick:
//   - The wait for a better vote (FinalizeTicks) ends as soon as every other voter has voted in this round, has a
//     leader, must not vote, or is unreachable. So no election waits for a tick if all servers are up, or if the
//     connections of a dead process break.
//   - A notification that opens a round asks for a response, so that nothing depends on resending.
//
// A server whose log was truncated may receive its own earlier vote, in a round that others are still in. It opens a
// new round instead of voting for a history that it no longer has (testdata/election-stale.txt).
//
// A server joins an established leader whose epoch is not below the server's accepted epoch. It also joins a leader in
// discovery, unless it is ahead of that leader. An established leader steps down when it hears of a server that has
// accepted a later epoch, as that server could never join it.
//
// # Configurations
//
// A configuration lists the members and defines a quorum (electorate: a majority, or groups and weights).
// Config.Initial applies until the history has an entry that Config.Membership recognizes as a configuration. The
// latest configuration counts alone once it is known to be committed. Until then it is pending, and the previous one
// counts too. Everything that asks for a quorum (votes, FOLLOWERINFO, promises, ACKs of NEWLEADER and of entries,
// confirmations, contact) asks for one of each configuration that counts.
//
// A leader proposes nothing after a pending configuration. So at most one is pending, and any later entry in a log
// proves that the configuration was committed. That is why an entry must follow (Unproven): once it is committed, a
// quorum of the new configuration holds the proof, and the removed servers may be stopped. Until then a server may
// learn of the commit from the Commit field of a notification. This is needed because the only proof may be on servers
// that have lost their votes and are ahead of all voters. Truncation may remove a proof, which is safe, since it only
// makes a server require two quorums instead of one.
//
// No entry is lost in a change. Until the new configuration is committed no proof exists, so every leader needs a
// quorum of the old configuration. After the commit, every such quorum includes a server that holds the new
// configuration. A leader is not behind its quorum, so it holds the new configuration too, and requires a quorum of it.
//
// Observers and non-members are learners whose votes and ACKs do not count, and they never vote for themselves. But a
// server may have a vote in a configuration that it has not received yet. So every server with the voter mark votes,
// though never for a history behind its own, and the receiver decides which votes count. A leader without a vote in the
// committed configuration accepts one more proposal, delivers it and steps down. Peers answer servers that they have
// never heard of; the caller decides who may connect.
//
// If the quorum of a pending configuration is lost for good, the ensemble is blocked, as in ZooKeeper.
// ProposeMembership requires a synchronized quorum of the new configuration, so only a loss between proposal and commit
// has that effect.
//
// # Catching up
//
// Config bounds the window. A learner that is further behind gets entries from the leader's log on disk
// (HistoryWanted). If that log does not reach back far enough, or the entries are too large, the learner gets SNAP.
//
// Trimmed entries stay in the window's array until that is replaced. An append does so when the array is full, and a
// trim when they take over twice the memory of the others. So a restarted server does not keep its replayed log.
//
// # What is lost, and what notices it
//
// Any message may be lost, repeated, or arrive late on its own. PROPOSAL names its predecessor, PING the last entry and
// the phase. A mismatch makes the learner open a new session with the same leader (resync), which costs a round trip
// and no election. ACK and COMMIT are cumulative and PONG and PING repeat them. FOLLOWERINFO and ACKEPOCH are sent
// again. Messages of another session are answered by RESET. Any other loss leads to an election, after SyncLimitTicks
// of silence or InitLimitTicks without progress.
//
// # Tests
//
// Scripts in testdata tell the stories that broke other systems, by their ids. TestSim runs ensembles that begin with
// 1, 3 or 5 voters, and servers that may join them, under message, crash, disk, wipe, older-copy, lost-tail and
// partition faults and random reconfigurations with all invariants after every step (siminvariants_test.go), then
// demands that a healed majority and then everybody converge, and that servers which return too late set aside what the
// others lack (simdamage_test.go). It also hangs one disk, and slows down all (simstall_test.go). TestElectionTimes
// bounds the time to elect after a single fault. TestMutants puts known bugs back (testdata/mutants) and demands that
// the simulator sees their outcome.
//
//	go test ./zk/internal/zab -run TestSim -v -seeds 1-10000
//	go test ./zk/internal/zab -run TestMutants -v -mutants all
package zab
