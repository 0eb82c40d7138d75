// Package server implements zk.Server and zk.Ensemble: a server's goroutines, sockets, files and clocks. The protocol's
// decisions are made in state machines without I/O (packages zab, tree, session and watch).
//
// Config, Stats and similar types mirror those of package zk, which documents their fields and copies them.
//
// One goroutine, the loop, owns the protocol's state and the tree's writer side. Code that may run only there is a
// method of type loop. Other goroutines reach it through the mailbox.
//
// # The path of a write
//
//  1. conn_accept.go accepts the client, and conn_session.go gives it a session.
//  2. conn_request.go: the connection's reader decodes the whole request and passes a transaction to the loop.
//  3. request.go: the loop numbers the transaction and sends it to the leader (peer_link.go, peer_receive.go).
//  4. leader.go: the leader checks, completes and proposes it.
//  5. disk.go: every server makes it durable. Once a quorum has, it is committed.
//  6. apply.go: every server applies it to its tree and publishes the result, which fires watches.
//  7. conn_output.go: the client's server sends the reply.
//
// # Layers
//
// Each line is a layer. A file uses the functions, fields, constants and variables of its own layer and of those below.
// It reaches a higher layer only through the mailbox or a function that it was given. A test in internal/tidy checks
// this.
//
//	ensemble.go                                                   several servers in one process
//	datadir.go                                                    data directories while no server runs
//	admin.go admin_commands.go                                    the AdminServer
//	server.go                                                     start and stop
//	fourletter.go                                                 four-letter words
//	loop.go                                                       event dispatch, ticks and idle periods
//	loop_state.go request.go leader.go lease.go apply.go disk.go reconfig.go digest.go identity_state.go aside.go serving.go reaper.go
//	listen.go                                                     listeners
//	conn_accept.go conn_session.go conn_request.go conn_auth.go conn_hook.go   client sessions and requests
//	metrics.go                                                    statistics under ZooKeeper's names
//	stats.go                                                      statistics as users read them
//	conn.go conn_read.go conn_output.go conn_lease.go conn_backlog.go output_budget.go   one client connection
//	peer_receive.go peer_hello.go peer_link.go peer_info.go       connections between servers
//	snapshot.go counters.go local.go                              snapshots, counters, local sessions
//	state.go mailbox.go                                           state that all parts share
//	config.go member.go auth.go identity.go peer_codec.go limits.go   no dependency on a running server
//
// The layer of loop_state.go is the loop's state and its event handlers. There disk.go also deals with a disk that
// stalls, fails or fills up, and aside.go with damaged files.
package server
