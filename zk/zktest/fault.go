package zktest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/inject"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// Op is a type of request, under ZooKeeper's name. Those without a constant here can be spelled out, as Op("whoAmI").
type Op string

// The usual operations. Each covers all its variants, such as create2 and createTTL, and also matches inside a Multi.
const (
	AnyOp    Op = "any" // every request except Connect and Ping
	Create   Op = "create"
	Delete   Op = "delete"
	Exists   Op = "exists"
	Get      Op = "getData"
	Set      Op = "setData"
	Children Op = "getChildren"
	Sync     Op = "sync"
	Multi    Op = "multi"
	Ping     Op = "ping"
	Connect  Op = "createSession" // the handshake, also of a session that resumes
	Close    Op = "closeSession"
)

// Always, as Fault.Times, keeps a fault until it is removed.
const Always = -1

// variants maps the opcode of a variant, such as create2, to its basic operation.
var variants = map[jute.OpCode]Op{
	jute.OpCreate2: Create, jute.OpCreateContainer: Create, jute.OpCreateTTL: Create, jute.OpGetChildren2: Children,
	jute.OpMultiRead: Multi, jute.OpSetWatches2: "setWatches",
}

func opOf(code jute.OpCode) Op { return cmp.Or(variants[code], Op(code.String())) }

// exists reports whether clients can send the operation.
func (o Op) exists() bool {
	for code := jute.OpCloseSession; code <= jute.OpWhoAmI; code++ {
		if opOf(code) == o && !strings.HasPrefix(string(o), "op") { // an unassigned code prints as "op" and its number
			return true
		}
	}
	return o == AnyOp
}

// Fault says which requests to hit, and what happens to them. A request must match every selector that is set. A Fault
// without an effect only counts and keeps the requests.
type Fault struct {
	// Path selects the requests for a znode and for those below it.
	Path string
	// Session selects the requests of one session (zk.Client.SessionID), and Server those to one server.
	Session, Server int64
	// When selects by anything else. It is called for one request at a time, and must not block.
	When func(r *Request) bool

	// Skip is how many matching requests pass before the first is hit.
	Skip int
	// Times is the number of requests to hit, or Always. 0 means one request, or all if the fault has no effect.
	Times int
	// Optional lets the test pass even if the fault never hit a request.
	Optional bool

	// Delay makes the request wait before anything else happens to it, and Hold does so until the fault is removed. The
	// connection's later requests and pings wait behind it, so a client drops the connection after two thirds of its
	// session timeout.
	Delay time.Duration
	Hold  bool
	// Err is the error code of the reply, and the request has no effect. In a Multi it is the result of the selected
	// operation. Clients derive ErrConnectionLoss and ErrSessionExpired from the connection: use Drop and Expire.
	Err zk.Error
	// Drop closes the connection instead of executing the request.
	Drop bool
	// LoseResponse executes the request, and closes the connection instead of replying.
	LoseResponse bool
	// Expire ends the request's session instead of executing it.
	Expire bool
}

// Request is a client's request that a fault has hit.
type Request struct {
	Server, Session int64
	Op              Op
	Path            string
	Data            []byte // of Create and Set
	// Ops has the operations of a Multi, which has no Path of its own.
	Ops []Request
}

// String returns the request's operation and paths.
func (r *Request) String() string {
	var paths []string
	for _, op := range r.Ops {
		paths = append(paths, op.Path)
	}
	return strings.TrimSpace(string(r.Op) + " " + r.Path + strings.Join(paths, " "))
}

// effect is a fault with the operation that it is for.
type effect struct {
	Fault
	op Op
}

// Injected is an active fault. Its methods are safe for concurrent use, but only the test's goroutine may call Wait.
type Injected struct {
	e     *Ensemble
	fault *inject.Fault[*Request, effect]
}

// Inject makes the servers apply a fault to the requests of any client, of one operation or AnyOp:
//
//	e.Inject(zktest.Create, zktest.Fault{Path: "/locks", LoseResponse: true})
//
// It skips the Ensemble's own fixtures and checks. If several faults with an effect match, the oldest applies. The
// test fails if such a fault was never hit, and shows the requests that came instead.
func (e *Ensemble) Inject(op Op, f Fault) *Injected {
	e.t.Helper()
	outcomes := inject.CountTrue(f.Err != 0, f.Drop, f.LoseResponse, f.Expire)
	rule := inject.Rule[*Request, effect]{
		Name: strings.TrimSpace(fmt.Sprintf("zktest: the fault for %s %s", op, f.Path)), Effect: effect{f, op},
		Skip: f.Skip, Times: f.Times, Optional: f.Optional, Delay: f.Delay, Hold: f.Hold,
		Observes: f.Delay == 0 && !f.Hold && outcomes == 0,
	}

	rule.Match = rule.Effect.matches
	wrong := rule.Check()
	switch {
	case !op.exists():
		wrong = "there is no such operation"
	case f.Path != "" && f.Path[0] != '/':
		wrong = "Path does not begin with /"
	case outcomes > 1:
		wrong = "Err, Drop, LoseResponse and Expire exclude one another"
	case op == Connect && outcomes > 0 && !f.Drop:
		wrong = "a handshake can only be delayed, held or dropped"
	}

	if wrong != "" {
		e.t.Fatalf("%s: %s", rule.Name, wrong)
	}
	if f.Server != 0 {
		e.mustHaveServers(f.Server)
	}
	e.hook.leaveIdleMode() // idle servers slow down their timers in a synctest bubble
	return &Injected{e, e.hook.faults.Add(e.t, rule)}
}

// Hits returns how many requests the fault has hit, including those that it still holds.
func (i *Injected) Hits() int { return i.fault.Hits() }

// Requests returns the requests that the fault has hit, up to the first 10,000.
func (i *Injected) Requests() []*Request { return i.fault.Requests() }

// Wait waits until the fault has hit n requests.
func (i *Injected) Wait(n int) {
	i.e.t.Helper()
	i.fault.Wait(n, nil, i.e.patience())
}

// Remove ends the fault. The requests that it holds or delays continue.
func (i *Injected) Remove() { i.fault.Remove() }

func (f effect) matches(r *Request) bool {
	sessionMatches := f.Session == 0 || f.Session == r.Session
	serverMatches := f.Server == 0 || f.Server == r.Server
	opMatches := f.selectsOp(r.Op, r.Path) || f.indexInMulti(r) >= 0
	if !sessionMatches || !serverMatches || !opMatches {
		return false
	}
	return f.When == nil || f.When(r)
}

func (f effect) selectsOp(op Op, path string) bool {
	coveredByAny := f.op == AnyOp && op != Ping && op != Connect
	opMatches := f.op == op || coveredByAny
	inSubtree := path != "" && strings.HasPrefix(path+"/", strings.TrimSuffix(f.Path, "/")+"/")
	return opMatches && (f.Path == "" || inSubtree)
}

// indexInMulti returns the index of the first operation of a Multi that the fault selects, or -1.
func (f effect) indexInMulti(r *Request) int {
	return slices.IndexFunc(r.Ops, func(op Request) bool { return f.selectsOp(op.Op, op.Path) || f.selectsOp(Multi, op.Path) })
}

// ExpireSession ends the session of any client, also one of another library or process. When it returns, the session's
// ephemerals are gone on every reachable server. The client is disconnected, and learns of the expiry when it
// reconnects. As with [Ensemble.Expire], two holders of a lock can overlap meanwhile.
func (e *Ensemble) ExpireSession(id int64) {
	e.t.Helper()
	ctx, cancel := e.context()
	defer cancel()
	serversWithSession := e.hook.expire(ctx, id)
	if len(serversWithSession) == 0 {
		e.t.Fatalf("zktest: there is no session %#x", id)
	}

	// A follower can apply the session's creation before the leader does, which until then does not know the session.
	created := e.appliedZxid(serversWithSession...)
	e.await(fmt.Sprintf("session %#x to expire", id), func(ctx context.Context) error {
		leader := e.Leader()
		if leader != 0 && e.appliedZxid(leader) < created {
			return fmt.Errorf("the leader %d has not applied zxid %#x", leader, created)
		}
		if servers := e.hook.expire(ctx, id); leader == 0 || slices.Contains(servers, leader) {
			return fmt.Errorf("the leader is %d, and the servers %v know the session", leader, servers)
		}
		return nil
	})
}

// appliedZxid returns the highest zxid that one of the servers has applied.
func (e *Ensemble) appliedZxid(ids ...int64) (zxid int64) {
	for _, id := range ids {
		if server := e.Server(id); server != nil {
			zxid = max(zxid, server.Status().Zxid)
		}
	}
	return zxid
}
