// Package recipes builds coordination primitives from znodes: locks, elections, barriers, queues, counters, membership,
// service discovery and caches. It uses only the public client, so it works on vivarium's servers and on Apache
// ZooKeeper 3.6 or later.
//
// # Common rules
//
// A recipe is created by NewX(client, path). It needs a path of its own, and creates that path if it is missing. Keep
// no data at the path of a lock, a semaphore or an election, which Apache's servers delete when it is unused. A wait or
// a loop removes its watches when it ends. Set exported fields before the first use. All methods are safe for
// concurrent use.
//
// A call returns when its context ends. The recipe then deletes the znodes that the call has created, in the background
// if necessary, for as long as the client lives.
//
// # The recipes
//
// Each use has an Example:
//
//   - naming: "Naming"; unique names and numbers need only the client
//   - configuration: [ConfigWatch] for one znode, [Cache] for a subtree
//   - group membership, and servers going up and down: [Membership], "UpAndDown"
//   - service discovery and load balancing: [Registry], [Service.Pick]
//   - locks, leaders and phases: [Mutex], [RWMutex], [Semaphore], [Election], [Barrier], [DoubleBarrier]
//   - distributing work: [Queue], [PriorityQueue], [DelayQueue], [Counter]
//   - an ephemeral that is recreated after a deletion: [PersistentEphemeral]
//   - a service that stays in an election, or stays registered: [LeaderSelector], [Registrar]
//   - a working client at any time: [SharedSession]
//   - a lock around a function: [SharedSession.WithLock]
//   - running a function again in each new session: [RunSessions]
//   - a replicated map: "ReplicatedMap"
//   - a rate limit that all replicas share: [RateLimiter]
//
// # A lock can be lost
//
// Unlike the holder of a sync.Mutex, the holder of a distributed lock can lose it, by being disconnected, paused or
// slow for longer than the session timeout. So every lock, permit, leadership and membership is a [Grant]:
//
//   - [Grant.Context] returns the context for the holder's work. It ends in both of the following cases.
//   - [Grant.Doubt] is closed while the client has no connection. The grant may or may not be lost then, so stop
//     working, and call [Grant.Confirm] or wait.
//   - [Grant.Done] is closed when the grant has ended. [Grant.Err] says whether it was lost with the session, deleted
//     by another client, or released. A holder that has called Done, and is cut off, loses its grant shortly before
//     its session can expire.
//
// On vivarium's servers, a grant's context ends before the next holder gets the lock, under any network partition. The
// guarantee needs clocks that run at about the same rate, and does not hold if another client deletes the znode or
// closes the session. On Apache ZooKeeper, a holder whose server has lost contact with the leader can learn of the loss
// some seconds too late.
//
// None of these signals can stop a holder that is paused between checking its grant and acting on it. The fencing
// token, [Grant.Token], can: it is greater for every later holder. A resource that remembers the greatest token that it
// has seen, and refuses lower tokens, is safe from former holders. If the resource is in ZooKeeper itself, use
// [Grant.Check] in a Multi instead.
//
// # Sessions
//
// A client is one session, and a recipe belongs to its client. When the session expires, the client and all recipes on
// it end. [RunSessions] then calls your function again with a new client. [LeaderSelector] and [Registrar] take a
// function that connects instead of a client, and run until their context ends.
//
// A [SharedSession] takes the same function, and returns a working client whenever the program asks.
// [NewLastingConfigWatch], [NewLastingCache], [NewLastingService] and [NewRateLimiter] take a SharedSession instead of
// a client, and last as long as it does.
//
// # Callbacks
//
// A callback of the client (a watch, OnState, Go) must not call a method that waits for another client, such as
// [Mutex.Lock]. That method waits for a watch event, and the client delivers no event until the callback has returned.
// A callback may call [SharedSession.Client], [RateLimiter.Wait] and [Cache.Sync].
//
// # Logging
//
// Recipes log warnings to [zk.Client.Logger]: after 5 s of waiting for an id that another session holds, after a minute
// of waiting for a lock or a permit, and when the program reads a [Cache] or [Service] that has been stale for 5 s.
// Waiting in an election, at a barrier or for an empty queue is not logged.
//
// [The design] is for maintainers of this package.
//
// [The design]: https://github.com/vivarium-go/vivarium/blob/main/zk/recipes/DESIGN.md
package recipes
