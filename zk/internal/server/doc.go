// Package server is the machinery behind zk.Server and zk.Ensemble: a server's goroutines, sockets, files and clocks. What is hard to get
// right is decided elsewhere, in state machines without I/O (packages zab, tree, session and watch).
//
// Its Config, Stats and the like are those of package zk, where their fields are documented; package zk copies them.
//
// One goroutine, the loop, owns the protocol's state and the tree's writer side. What may run only there is a method of type loop; others
// reach it through the mailbox.
//
// # The way of a write
//
//  1. conn_accept.go: its client connects, and conn_session.go gives it a session.
//  2. conn_request.go: it arrives. The connection's reader decodes it whole and hands the loop a transaction.
//  3. request.go: the loop of the client's server numbers it and sends it to the leader (peer_link.go, peer_receive.go).
//  4. leader.go: the leader checks and completes it, and proposes it to all.
//  5. disk.go: every server makes it durable; once a quorum has, it is committed.
//  6. apply.go: every server applies it to its tree, and publishes what it did: watches fire.
//  7. conn_output.go: the client's server answers.
//
// # Layers
//
// Each line is a layer. A file uses the functions, fields, constants and variables of its own layer and of those below.
// It reaches a higher layer only through the mailbox or a function that it was given. A test in internal/tidy checks this.
//
//	ensemble.go                                                   several servers in one process
//	datadir.go                                                    data directories while no server runs
//	admin.go admin_commands.go                                    the AdminServer
//	server.go                                                     start and stop
//	fourletter.go                                                 four-letter words
//	loop.go                                                       event dispatch, ticks and idle periods
//	loop_state.go request.go leader.go apply.go disk.go reconfig.go digest.go identity_state.go aside.go serving.go
//	listen.go                                                     listeners
//	conn_accept.go conn_session.go conn_request.go conn_auth.go   client sessions and requests
//	metrics.go                                                    statistics under ZooKeeper's names
//	stats.go                                                      statistics as users read them
//	conn.go conn_read.go conn_output.go conn_stats.go output_budget.go   one client connection
//	peer_receive.go peer_hello.go peer_link.go peer_card.go       connections between servers
//	snapshot.go counters.go local.go                              snapshots, counters, local sessions
//	state.go mailbox.go                                           state that all parts share
//	config.go member.go auth.go identity.go peer_codec.go limits.go   no dependency on a running server
//
// The layer of loop_state.go is the loop's state and its event handlers.
package server
