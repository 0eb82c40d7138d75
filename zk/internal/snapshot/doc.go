// Package snapshot streams a pinned state of the tree to a disk or a peer, while the server keeps applying writes.
package snapshot
