package mqtest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/inject"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/api/intercept"
	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Fault injection: Cluster.Inject adds a rule to the cluster, and hook.go applies the rules to clients' requests.

// AnyRequest makes Inject match requests of every type.
const AnyRequest kmsg.Key = -1

// Relay is the type of the requests that carry an mq.Relay's subscriptions, messages and replies. One request may carry
// several of them.
const Relay kmsg.Key = relayKey

const relayKey = relay.Key // a name here keeps the internal package out of go doc

// keyName returns the name of a request type.
func keyName(key kmsg.Key) string {
	switch key {
	case AnyRequest:
		return "any request"
	case Relay:
		return "Relay"
	}
	return key.Name()
}

// Always, as Fault.Times, keeps a fault until it is removed.
const Always = -1

// Fault says which requests to hit, and what happens to them. A request must match every selector that is set. A Fault
// without an effect only counts and keeps the requests.
type Fault struct {
	// Topic, Partitions and Group select the requests that name them, by name or by id. Err then fails only those
	// entries of the request, and the broker serves the others.
	Topic      string
	Partitions []int32
	Group      string
	// Broker selects the requests to one broker, and ClientID those of one client.
	Broker   int32
	ClientID string
	// When selects by anything else. It is called for one request at a time, and must neither block nor change it.
	When func(r *Request) bool

	// Skip is how many matching requests pass before the first is hit.
	Skip int
	// Times is how many are hit, or Always. 0: one; without an effect, all.
	Times int
	// Optional lets the test pass although the fault was never hit.
	Optional bool

	// Delay makes the request wait before anything else happens to it, and Hold does so until the fault is removed.
	// Later requests of the same connection wait behind it.
	Delay time.Duration
	Hold  bool
	// Err is the error code of the response, at the places where the request's type and version have one. The request
	// has no effect, unless Applied is set. Convert another client's code with mq.Error(code). A Produce with acks=0
	// has no response, so its connection is closed, as Kafka does.
	Err     mq.Error
	Applied bool
	// Drop closes the connection instead of executing the request.
	Drop bool
	// LoseResponse executes the request, and closes the connection instead of responding.
	LoseResponse bool
	// Handle returns the response, or nil to close the connection. It may change r.Body, block, call r.Serve or
	// r.Refuse and change their result, and call the Cluster's methods. It runs on a goroutine of its own, for several
	// connections at once.
	Handle func(r *Request) kmsg.Response
}

// Request is a client's request that a fault has hit.
type Request struct {
	Broker   int32
	ClientID string
	// Host is the client's host on Cluster.Network.
	Host string
	// Body is the decoded request, such as a *kmsg.ProduceRequest. Topics that it names by id have their names too. An
	// incremental Fetch lists all partitions of its session.
	Body kmsg.Request

	topicID func(name string) [16]byte
	// The other fields are set for Fault.Handle.
	ctx    context.Context
	serve  intercept.Serve
	refuse func(mq.Error) kmsg.Response
}

// String returns the request's type, the groups and topics that it names, and its broker.
func (r *Request) String() string {
	return fmt.Sprintf("%s at broker %d", strings.Join(slices.Insert(intercept.Names(r.Body), 0, keyName(kmsg.Key(r.Body.Key()))), " "), r.Broker)
}

// Context ends when the broker closes the connection or stops. It is for Fault.Handle only.
func (r *Request) Context() context.Context { return r.ctx }

// Serve has the broker execute Body, and returns the response. It returns nil once Context has ended. It is for
// Fault.Handle only.
func (r *Request) Serve() kmsg.Response { return r.serve(r.Body) }

// Refuse returns the response that Fault.Err would give. It is for Fault.Handle only.
func (r *Request) Refuse(code mq.Error) kmsg.Response { return r.refuse(code) }

// Injected is a fault in force. Its methods are safe for concurrent use, but only the test's goroutine may call Wait.
type Injected struct {
	c     *Cluster
	fault *inject.Fault[*Request, Fault]
}

// Inject makes the brokers apply a fault to clients' requests of one type, or to AnyRequest:
//
//	c.Inject(kmsg.Produce, mqtest.Fault{Topic: "orders", Times: 2, Err: mq.ErrNotLeaderOrFollower})
//
// It works behind TLS and SASL too. It does not affect the requests between brokers, or those of the Cluster's own
// fixtures and checks. If several faults with an effect match, the oldest applies. The test fails if such a fault was
// never hit, and shows the requests that came instead. Such a fault for fetches first ends the fetches that are
// waiting, so that no later record gets past it.
func (c *Cluster) Inject(key kmsg.Key, f Fault) *Injected {
	c.t.Helper()
	f.Partitions = slices.Clone(f.Partitions)
	rule := inject.Rule[*Request, Fault]{
		Name: "mqtest: the fault for " + f.describe(key), Effect: f,
		Skip: f.Skip, Times: f.Times, Optional: f.Optional, Delay: f.Delay, Hold: f.Hold,
		Observes: !f.hasEffect(),
		Match:    func(r *Request) bool { return (key == AnyRequest || r.Body.Key() == key.Int16()) && f.matches(r) },
	}

	wrong := rule.Check()
	switch {
	case key != AnyRequest && key != Relay && key.Request() == nil:
		wrong = "there is no such request"
	case f.Applied && f.Err == 0 && f.Handle == nil:
		wrong = "Applied needs Err"
	case inject.CountTrue(f.Err != 0, f.Drop, f.LoseResponse, f.Handle != nil) > 1:
		wrong = "Err, Drop, LoseResponse and Handle exclude one another"
	}

	if wrong != "" {
		c.t.Fatalf("%s: %s", rule.Name, wrong)
	}
	if f.Broker != 0 {
		c.mustHaveBroker(f.Broker)
	}

	injected := &Injected{c, c.faults.Add(c.t, rule)}
	ctx, cancel := c.context()
	defer cancel()
	coversFetches := key == AnyRequest || key == kmsg.Fetch || key == kmsg.ShareFetch
	if !rule.Observes && coversFetches {
		// Fetches that already wait at a broker are past the fault. End them, so that their clients fetch again.
		for _, b := range c.brokers.Range {
			b.(intercept.Broker).EndFetches(ctx)
		}
	}
	return injected
}

// Hits returns how many requests the fault has hit, including those that it still holds.
func (i *Injected) Hits() int { return i.fault.Hits() }

// Requests returns those requests, up to the first 10,000.
func (i *Injected) Requests() []*Request { return i.fault.Requests() }

// Wait waits until the fault has hit n requests.
func (i *Injected) Wait(n int) {
	i.c.t.Helper()
	i.fault.Wait(n, i.c.patienceClock(), i.c.patience())
}

// Remove ends the fault. The requests that it holds or delays continue.
func (i *Injected) Remove() { i.fault.Remove() }

// hasEffect reports whether the fault does more than count requests.
func (f *Fault) hasEffect() bool {
	pauses := f.Delay != 0 || f.Hold
	fails := f.Err != 0 || f.Drop || f.LoseResponse
	return pauses || fails || f.Handle != nil
}

// describe names the request type and the selectors.
func (f *Fault) describe(key kmsg.Key) string {
	text := keyName(key)
	add := func(set bool, format string, value any) {
		if set {
			text += fmt.Sprintf(format, value)
		}
	}
	add(f.Group != "", " of group %q", f.Group)
	add(f.Topic != "", " of topic %q", f.Topic)
	add(len(f.Partitions) > 0, " of partitions %v", f.Partitions)
	add(f.ClientID != "", " from client %q", f.ClientID)
	add(f.Broker != 0, " at broker %d", f.Broker)
	return text
}

// refusal describes which entries of a request the fault selects, and how they fail.
func (f *Fault) refusal(r *Request, code mq.Error) intercept.Refusal {
	selector := intercept.Selector{Topic: f.Topic, Group: f.Group, Partitions: f.Partitions, TopicID: r.topicID(f.Topic)}
	return intercept.Refusal{Selector: selector, Code: kerr.Code(code), Applied: f.Applied}
}

func (f *Fault) matches(r *Request) bool {
	refusal := f.refusal(r, f.Err)
	brokerMatches := f.Broker == 0 || f.Broker == r.Broker
	clientMatches := f.ClientID == "" || f.ClientID == r.ClientID
	if !brokerMatches || !clientMatches || !refusal.Matches(r.Body) {
		return false
	}
	if f.Err != 0 && !refusal.Fits(r.Body) { // the request names nothing that could be refused
		return false
	}
	return f.When == nil || f.When(r)
}
