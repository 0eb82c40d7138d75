// Package watch is a server's table of watches. It decides which watchers are notified of an event.
//
// As in ZooKeeper, a path has data watches (getData, exists) and child watches (getChildren). Both are one-shot: an
// event removes them. A persistent watch counts as both kinds, and stays. A persistent recursive watch also stays, and
// covers the whole subtree, but never gets childrenChanged. A watcher with several matching watches is notified once:
//
//	event            data  child  persistent  recursive here or above
//	created          yes   -      yes         yes
//	dataChanged      yes   -      yes         yes
//	deleted          yes   yes    yes         yes
//	childrenChanged  -     yes    yes         -
//
// A watcher wraps a value of the caller's, such as a connection, with an id that orders notifications. Registering a
// watch again has no effect. An event touches little memory per watcher, because it may reach thousands whose memory is
// cold. The caller checks ACLs at delivery; a one-shot watch is removed even if that check fails.
//
// The package is pure and deterministic. A Table is not safe for concurrent use: guard it with the lock that orders
// events and replies (R4).
package watch
