// Package vfs is the file system interface that this module's logs use. [OS] is the operating system's file system, and
// [Mem] is an in-memory file system that can simulate a power loss. [Inject] calls a hook before every operation, and
// the hook may fail the operation.
//
// [FS] and [File] have the few operations that a durable log needs. Two of them make changes durable: [File] Sync for a
// file's content, and [FS] SyncDir for a directory's entries. Nothing else is durable on all systems, and SyncDir does
// nothing on some. [WriteFile], [ReplaceFile], [Rename] and [Remove] are durable on return on every system.
//
// Everything in the package is safe for concurrent use, and works inside a testing/synctest bubble.
//
// # Crashes
//
// [Mem.CrashClone] returns a random state that the disk could be in if power were lost now, and [Mem.Crashes] yields
// the possible states one by one. In the fault model, each unsynced 512-byte sector holds the old bytes, zeros, garbage
// or the new bytes. Each unsynced creation, removal or rename may be lost. A truncation may be undone, and a file's
// size may be ahead of its data. A write never harms the bytes next to it (powersafe overwrite). [NameSync] models
// systems that make directory entries durable in other ways.
//
// # Hanging and full disks
//
// [Mem.Hang] blocks writes and syncs until [Mem.Resume]. [Mem.SetCapacity] and [Mem.Fill] make writes fail as on a full
// disk. [Space] reports the free space of a Mem or of the operating system's volume.
//
// # Wrappers
//
// A type that embeds an FS, for example to count or redirect operations, works wherever the FS does. [Lock] reaches the
// wrapped file system through OpenFile, so the wrapper's OpenFile must pass on flags that it does not know, and return
// errors unchanged or wrapped with %w. The optional interfaces are not inherited. Without [Booter], a restart is
// treated like a loss of power; without [CacheDropper] and [Reserver], files are treated as on a system that lacks
// those calls.
package vfs
