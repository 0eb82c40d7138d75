// Package receive makes the decisions of a queue's receiver, as a pure state machine: what to fetch, which message runs
// next, and when to renew locks, reclaim them and send verdicts. It is the client's counterpart of package
// sharepartition.
// Package mq gives it handlers, connections and timers.
//
// A Receiver is one call of Queue.Receive or Queue.Messages. It has a member of the share group for each priority, and
// a member has a Session (KIP-932) with each broker that leads one of its partitions. A Lease is a message whose lock
// the receiver holds. A Verdict ends or renews that lock. Where retries return through topics of their own, as on
// Apache Kafka, each priority has a second member for its retry topic.
//
// # The caller's duties
//
// The caller serializes all calls. After each one it takes the Events, and acts on them.
//
//	when                               it calls
//	a priority is found                AddMember, and then AddRetryMember if it has a retry topic
//	partitions or leaders change       Route, and runs the sessions that come with EventOpen
//	a connection opens or fails        Session.Connect, or Session.Disconnect and RemoveIfUnassigned
//	a session is woken                 Session.NextRequest until that is nil, and sends each request
//	a response arrives                 Session.Apply, and then NextRequest
//	a handler is free                  Next; while it has nothing, BeginIdle and EndIdle around a wait
//	a handler has returned             Settle and HandlerReturned
//	the body of a loop has ended       Lease.EndBody; EndEmptyCheck when the loop gets its next message
//	the program gives credit           Grant
//	TickPeriod has passed              Tick, and then NextRequest for each session, unless the receiver is Idle
//	the receiver is to stop            Drain, and at last Close
//
// Times and durations are in microseconds. A time counts from the start of the client, on a clock that leaves out
// pauses of the process.
//
// # Leases
//
// A lease has one state, and one method for each transition:
//
//	        handOut           EndBody
//	fetched ───────► running ─────────► yielded
//	   │             └────────────┬───────────┘
//	   │                          ├───────────► backingOff
//	   │                          │   backOff       │
//	   └──────────────────────────┴───────┬─────────┤
//	                               settle ▼         ▼ lose
//	                                settled ──────► lost
//	                                        Abandon
//
// A running or yielded lease is handed out: the program has its message. Such a lease is an orphan while it has no
// session, because its lock must be reclaimed. Only a broker that cannot delay a redelivery needs backingOff.
//
// # Files
//
//	receiver.go        hands out messages, ticks and stops; events.go has what the caller must do
//	lease.go           the states of a lease, and its timers; verdict.go has its ends
//	member.go          gives partitions to sessions
//	session.go         a session's state; request.go chooses its next request, and response.go applies the response
//	prefetch.go        how many messages to fetch, and when; batching.go says when to send verdicts
//	response_limit.go  how many bytes to fetch
//	fairness.go        whether to fetch retries or new messages
//	reclaim.go         locks that outlive a leader or a connection
//	last_try.go        one last try of a suspect at a time
//	empty.go           finds out that the queue is empty
//	held.go            what the receiver holds, for brokers that do not report it
//	encode.go          requests in Kafka's protocol
package receive
