// Package recipes builds locks, elections and other coordination primitives from znodes. It uses only the public
// client, so it works on vivarium's servers and on Apache ZooKeeper 3.6 or later. Each recipe has an Example.
//
//   - locks and leaders: [SharedSession.WithLock], [LeaderSelector], [Mutex], [RWMutex], [Semaphore], [Election]
//   - configuration: [ConfigWatch] for one znode, [Cache] for a subtree
//   - membership and discovery: [Membership], [Registrar], [Registry], [PersistentEphemeral]
//   - sharing work: [RateLimiter], [Barrier], [DoubleBarrier], [Queue], [PriorityQueue], [DelayQueue], [Counter]
//
// A recipe needs a path of its own, and creates it if it is missing. Keep no data at the path of a lock, a semaphore or
// an election, which Apache's servers delete when it is unused. Set exported fields before the first use. All methods
// are safe for concurrent use. A call returns when its context ends, and the recipe then removes the call's watches and
// znodes, in the background if necessary.
//
// # A lock can be lost
//
// The holder of a distributed lock loses it by being disconnected or paused for longer than the session timeout. So
// every lock, permit, leadership and membership is a [Grant]. Do the work under [Grant.Context], which ends as soon as
// the grant may be lost.
//
// On vivarium's servers that context ends before the next holder gets the lock, under any network partition. This needs
// clocks that run at about the same rate, and does not hold if another client deletes the znode or closes the session.
// On Apache ZooKeeper, a holder whose server has lost the leader can learn of the loss some seconds too late.
//
// No signal can stop a holder that is paused between checking its grant and acting on it. So pass the fencing token,
// [Grant.Token], to the resource, and have it refuse a token that is lower than the highest it has seen. If the
// resource is in ZooKeeper itself, use [Grant.Check] in a Multi instead.
//
// # Sessions
//
// A recipe that takes a client ends when that client's session expires. In a service, prefer those that start a new
// session by themselves: [LeaderSelector], [Registrar], and a [SharedSession] with [NewLastingConfigWatch],
// [NewLastingCache], [NewLastingService] or [NewRateLimiter]. [RunSessions] runs any function again in each new
// session.
//
// # Callbacks and logging
//
// A callback of the client (a watch, OnState, Go) must not call a method that waits for another client, such as
// [Mutex.Lock], because the client delivers no event until the callback has returned. It may call
// [SharedSession.Client], [RateLimiter.Wait], [Cache.Sync], [Mutex.TryLock] and [Grant.Release].
//
// Recipes warn through [zk.Client.Logger] after a minute's wait for a lock or a permit, after 5 s of waiting for an id
// that another session holds, and when the program reads a [Cache] or [Service] that has been stale for 5 s. They log
// no wait in an election, at a barrier or for an empty queue.
//
// [The design] is for maintainers.
//
// [The design]: https://github.com/vivarium-go/vivarium/blob/main/zk/recipes/DESIGN.md
package recipes
