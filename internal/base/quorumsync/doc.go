// Package quorumsync lets a broker require that a quorum confirms its call of zk.Client.Sync. Our servers always ask
// their quorum. An Apache ZooKeeper leader responds alone, even if it has just been deposed, so the next read may be
// stale.
//
// The requirement travels in the call's context, since it is no part of the public API of package zk.
package quorumsync
