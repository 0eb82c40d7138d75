// Package digest detects a tree that a bug or bad memory has changed.
//
// Servers with the same history must hold the same tree. Two servers whose trees differ cannot tell which one is
// wrong, so a quorum decides:
//
//  1. Each server records its tree's digest after every entry (Record).
//  2. Every entry carries the leader's digest at an earlier zxid. A server whose own digest there differs opens a
//     dispute (Compare).
//  3. That server polls the voters for their digests (OnWork, AnswerPolls).
//  4. It continues if a quorum shares its digest. It stops if a quorum shares another, or if no quorum agrees in time
//     (Tick).
//
// An established leader also polls before it sends a snapshot, so that it does not spread a wrong tree (WantSnapshots).
package digest
