// Package workers runs the callbacks of many mostly idle connections on a few goroutines.
//
// With a goroutine for each of a thousand connections, scheduling it and loading its cold stack cost more than handling
// a message. A pool's goroutines stay in the CPU cache. A callback may still block: once it has called Worker.MayBlock,
// it delays no other callback.
package workers
