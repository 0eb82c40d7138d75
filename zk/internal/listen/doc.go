// Package listen keeps a server's listeners at the addresses that its ensemble's configuration gives it.
//
// A reconfiguration can change the ports of a running server, which must stay reachable meanwhile. So a Set closes a
// listener only after it has opened the replacement, and it leaves established connections alone.
//
//  1. Open listens at the addresses of the settings. AcceptClients and AcceptPeers begin to take connections.
//  2. After a change of the configuration, FollowMembership records the wanted addresses.
//  3. One goroutine opens the missing listeners, retrying until it succeeds, and closes the old ones.
package listen
