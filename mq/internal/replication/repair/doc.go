// Package repair finds replicas whose files are damaged, and replaces them with new copies from their leaders (R19).
//
// A damaged replica must not lead, but its files may hold the only copy of some acknowledged records. Invariant: those
// files are deleted only after the new copy has been read back, and after such records have been saved. The last
// replica in sync is never replaced.
//
//  1. damage.go takes the error from whoever met it, records it on disk, and has the replica leave the ISR. scrub.go
//     finds the damage that no client reads.
//  2. turn.go waits until it is the replica's turn and the disk has space, and quarantines the files. The broker opens
//     an empty log, which follows the leader.
//  3. patch.go fills in, from the old files, the batches that the leader cannot read.
//  4. verify.go reads the new copy back, saves the records that only the old files have, and deletes those files. The
//     replica may then join the ISR.
//
// Package replicastate has the matching steps in the partition's state. Replacing only the damaged segment would copy
// less, but replicas roll and compact at different offsets. A new copy also works with a leader of any release.
package repair
