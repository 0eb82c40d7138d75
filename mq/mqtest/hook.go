package mqtest

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/inject"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/api/intercept"
)

// hook applies a test's injected faults and version limits. Brokers pass clients' requests to Intercept. It returns nil
// to let the broker serve a request as usual, or a responder that runs in the broker's place. If the responder returns
// nil, the broker closes the connection.
type hook struct {
	c        *Cluster
	versions *versionLimits // nil: none
}

// Started implements intercept.Hook.
func (h hook) Started(id int32, b intercept.Broker) { h.c.brokers.Store(id, b) }

// Watching implements intercept.Hook.
func (h hook) Watching() bool { return h.versions != nil || h.c.faults.Armed() }

// Intercept implements intercept.Hook.
func (h hook) Intercept(in *intercept.Request) responder {
	switch {
	case in.ClientID == ownClientID: // faults spare this package's own fixtures and checks
		return nil
	case h.versions != nil:
		return h.versions.intercept(in, h.faultFor)
	}
	return h.faultFor(in)
}

// faultFor returns the effect of the fault that a request hits, or nil.
func (h hook) faultFor(in *intercept.Request) responder {
	r := Request{Broker: in.Broker, ClientID: in.ClientID, Body: in.Body, topicID: in.TopicID}
	if in.Host != "localhost" { // brokers see the in-memory network's default host, "", under this name
		r.Host = in.Host
	}
	hit := h.c.faults.Hit(new(r))
	if hit == nil {
		return nil
	}

	h.c.leaveIdleMode() // an idle cluster slows its timers down, and must now react at the usual speed
	return func(ctx context.Context, serve intercept.Serve) kmsg.Response {
		f := &hit.Effect
		r.ctx = ctx
		r.serve = serve
		r.refuse = func(code mq.Error) kmsg.Response {
			resp, err := f.refusal(&r, code).Refuse(r.Body, r.serve)
			if err != nil {
				hit.Errorf("%s cannot fail version %d of %v: %v", hit.Name, r.Body.GetVersion(), &r, err)
			}
			return resp
		}

		connectionOpen := hit.Pause(ctx) // waits out Delay and Hold
		switch {
		case !connectionOpen || f.Drop:
			return nil
		case f.Handle != nil:
			return h.handle(&r, hit)
		case f.Err != 0:
			return r.Refuse(f.Err)
		case f.LoseResponse:
			r.Serve()
			return nil
		}
		return r.Serve()
	}
}

// handle runs Fault.Handle on a new goroutine, so that a Handle that blocks or ends the test cannot delay the broker's
// shutdown. Its calls of Request.Serve are passed back through channels, and run on the broker's goroutine.
func (h hook) handle(r *Request, hit *inject.Fault[*Request, Fault]) kmsg.Response {
	serveOnBroker := r.serve
	key := r.Body.Key()
	requests := make(chan kmsg.Request)
	responses := make(chan kmsg.Response)
	done := make(chan kmsg.Response, 1)
	r.serve = func(req kmsg.Request) kmsg.Response {
		select {
		case requests <- req:
			return <-responses
		case <-r.ctx.Done():
			return nil
		}
	}

	go func() {
		defer close(done) // yields nil if Handle ends the test, and so never returns
		done <- hit.Effect.Handle(r)
	}()
	for {
		select {
		case req := <-requests:
			responses <- serveOnBroker(req)
		case resp := <-done:
			if resp != nil && resp.Key() != key {
				hit.Errorf("%s: Handle returned a %T", hit.Name, resp)
				return nil
			}
			return resp
		case <-r.ctx.Done():
			return nil
		}
	}
}
