// Package server runs one server of an ensemble: its event loop, its clients' connections and its disk writes.
//
// The protocol's decisions are made in packages without I/O (zab, tree, session and watch). newServer in server.go
// shows all other parts and how they are connected. zk/DESIGN.md lists their packages.
//
// One goroutine, the loop, owns the protocol's state and the tree's writer side. Code that may run only there is a
// method of type loop. Other goroutines reach it through the mailbox.
//
// # The path of a write
//
//  1. conn_accept.go accepts the client, and conn_session.go gives it a session.
//  2. conn_write.go: the connection's reader decodes the whole request and passes a transaction to the loop.
//  3. request.go: the loop numbers the transaction and sends it to the leader (package peer).
//  4. leader.go: the leader checks, completes and proposes it.
//  5. disk_writer.go: every server makes it durable. Once a quorum has, it is committed.
//  6. apply.go: every server applies it to its tree and publishes the result, which fires watches.
//  7. conn_output.go: the client's server sends the reply.
//
// # Layers
//
// Each row is a layer. A file uses the functions, fields, constants and variables of its own layer and of those below.
// It reaches a higher layer only through the mailbox or a function that it was given. A test in internal/tidy checks
// this.
//
//	server.go startup.go                                          start and stop
//	stats.go health.go backup.go                                  what a host program asks of a running server
//	loop.go loop_sleep.go                                         event dispatch, ticks and idle periods
//	loop_state.go request.go leader.go lease_leader.go apply.go   the loop's state and its event handlers
//	  reconfig.go relocate.go voting.go catchup.go serving.go
//	  disk.go diverged.go forks.go repair.go rewrite.go
//	  leader_sessions.go members.go identity.go leaderless.go
//	state.go                                                      type Server, which holds the parts below
//	lease.go                                                      keeping sessions alive
//	conn_accept.go conn_session.go conn_request.go                client sessions and requests
//	  conn_auth.go conn_hook.go conn_words.go
//	  conn_input.go conn_write.go conn_local.go
//	frontend.go conn.go conn_read.go conn_output.go               client connections
//	  conn_lease.go conn_backlog.go conn_budget.go conn_stats.go
//	  conn_queue.go conn_watch.go
//	snapshotter.go space_guard.go                                 when to take snapshots; whether a write fits
//	disk_writer.go disk_tail.go                                   durable writes
//	env.go mailbox.go gate.go local.go                            what the parts share
package server
