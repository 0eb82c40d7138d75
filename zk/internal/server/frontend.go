package server

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/security/digestmd5"
	"github.com/vivarium-go/vivarium/zk/internal/intercept"
	"github.com/vivarium-go/vivarium/zk/internal/limits"
	"github.com/vivarium-go/vivarium/zk/internal/report"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
)

// frontend is the part of a server that faces clients: their connections, watches and limits. It serves reads from the
// tree, and passes everything else to the loop through the mailbox. The loop is the goroutine that runs Zab and applies
// entries to the tree.
type frontend struct {
	*env                       // what all parts of the server share
	reports   *report.Reporter // responds to four-letter words
	hook      intercept.Hook   // nil outside of tests
	saslUsers map[string]digestmd5.Key

	// A gate is a flag that goroutines can wait for.
	serving      gate // set while the server has a leader and can take writes
	readOnly     gate // set in read-only mode
	steppedAside gate // set while the server refuses clients because of its disk

	nextConn      atomic.Uint64
	openConns     openConns
	localSessions *localSessions
	// A touch tells the leader which clients are alive.
	anyHeardSinceTouch atomic.Bool // some client has sent something that no touch has reported yet
	touchAtNextTick    atomic.Bool // a client has pinged, or a touch has to be repeated

	connections         *limits.Connections
	outstanding         *limits.Semaphore // requests that have no reply yet
	largeRequests       *limits.Semaphore // those of them that exceed largeRequestBytes
	largeBuffers        *limits.Semaphore // connections whose buffer has grown to receive a large request
	largeResponses      *limits.Semaphore // large responses to four-letter words that are being built
	slowReads           *limits.Semaphore // admits one costly read, such as a multi-read, at a time: it holds publishMu for long
	outputBudget        limits.OutputBudget
	newSessions         limits.Rate
	newReservedSessions limits.Rate // the new sessions of brokers

	// The loop locks publishMu to make applied entries visible, and a read holds the read lock. It guards the tree's
	// published zxid, clients, bySession and watches. With only the read lock, watches also needs watchesMu.
	publishMu sync.RWMutex
	watchesMu sync.Mutex
	watches   *watch.Table[*conn]
	clients   map[uint64]*conn // the connections that have a session, by conn.id
	bySession map[int64]*conn
}

func newFrontend(e *env) *frontend {
	cfg := &e.cfg
	largeMax := max(1, cfg.OutstandingBytesMax/cfg.FrameBytesMax)
	f := &frontend{
		env:            e,
		saslUsers:      cfg.SASLKeys(),
		localSessions:  newLocalSessions(cfg),
		connections:    limits.NewConnections(cfg.ConnectionsMax, cfg.ClientCnxnsMax),
		outstanding:    limits.NewSemaphore(cfg.OutstandingMax),
		largeRequests:  limits.NewSemaphore(largeMax),
		largeBuffers:   limits.NewSemaphore(4 * largeMax),
		largeResponses: limits.NewSemaphore(1),
		slowReads:      limits.NewSemaphore(1),
		outputBudget:   limits.OutputBudget{Max: int64(cfg.OutputBytesTotalMax)},
		watches:        watch.New[*conn](),
		clients:        make(map[uint64]*conn),
		bySession:      make(map[int64]*conn),
	}
	f.serving.init()
	f.readOnly.init()
	f.steppedAside.init()
	return f
}

// sessionConns returns the connections that have a session.
func (f *frontend) sessionConns() []*conn {
	f.publishMu.RLock()
	defer f.publishMu.RUnlock()
	return f.sessionConnsLocked()
}

// sessionConnsLocked is sessionConns for a caller that holds publishMu.
func (f *frontend) sessionConnsLocked() []*conn { return slices.Collect(maps.Values(f.clients)) }

// endSession closes the connection of a session that has ended or moved to another server. If the client itself closed
// the session, the response is sent first.
func (f *frontend) endSession(session int64, why error) {
	f.publishMu.RLock()
	c := f.bySession[session]
	f.publishMu.RUnlock()
	if c != nil && !c.closesAfterOutput() {
		c.close(why)
	}
}

// stepAside disconnects the clients and refuses new ones. They move to other servers, or their sessions expire, since
// nobody tells the leader of them any more.
func (f *frontend) stepAside() {
	if f.ctx.Err() != nil || f.steppedAside.isSet() {
		return
	}
	f.log.Warn("the server steps aside until its disk completes a write: it does not lead or vote, and sends its clients to the others", "directory", f.cfg.DataDir,
		"cure", diskCure)
	f.publishMu.Lock() // so that no connection joins clients meanwhile
	f.steppedAside.set(true)
	conns := f.sessionConnsLocked()
	f.publishMu.Unlock()
	for _, c := range conns {
		if !c.readOnly {
			c.close(errSteppedAside)
		}
	}
}
