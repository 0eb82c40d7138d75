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
// Each line is a layer. Calls go down or stay: what a layer tells those above it, it tells through the mailbox or functions that it was
// given. A test in internal/tidy checks that.
//
//	ensemble.go                                              several servers in this process
//	datadir.go                                               data directories made and read while no server runs
//	admin.go admin_commands.go                               the AdminServer's commands
//	server.go                                                start and end
//	loop.go rest.go                                          what happens to a server, one thing after another; when it sleeps
//	identity_state.go membership.go apply.go leader.go request.go reconfig.go digest.go serving.go start_over.go  what the loop does about it
//	disk.go aside.go listen.go                               durable writes; entries that a leader lacks; where the server is heard
//	conn_accept.go conn_session.go conn_request.go conn_auth.go  clients come, and ask
//	fourletter.go                                            four-letter words
//	metrics.go                                               counters under ZooKeeper's names
//	stats.go                                                 counters as users read them
//	conn.go conn_read.go conn_output.go output_budget.go     one client: what waits, is read and is sent
//	peer_receive.go peer_hello.go peer_admit.go peer_link.go peer_card.go  other servers
//	snapshot.go counters.go stats_conn.go local.go           snapshots; what is counted; local sessions
//	state.go mailbox.go                                      what every part of a server shares
//	config.go member.go auth.go identity.go peer_codec.go limits.go stats_summary.go  what needs nothing of the above
package server
