package crashtest

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// requestClass is a class of requests that faults aim at.
type requestClass struct {
	name    string
	matches func(kmsg.Request) bool
}

var (
	outputRequests = &requestClass{"Produce", isOutput}
	commitRequests = &requestClass{"commit", isCommit}
	// workRequests shows that a service has recovered from the last fault.
	workRequests = &requestClass{"Produce or commit", func(req kmsg.Request) bool { return isOutput(req) || isCommit(req) }}
)

func isOutput(req kmsg.Request) bool { return req.Key() == kmsg.Produce.Int16() }

// isCommit reports whether a request stores a consumer's progress.
func isCommit(req kmsg.Request) bool {
	switch req := req.(type) {
	case *kmsg.OffsetCommitRequest, *kmsg.EndTxnRequest, *kmsg.ShareAcknowledgeRequest:
		return true
	case *kmsg.ShareFetchRequest:
		for _, topic := range req.Topics {
			for _, partition := range topic.Partitions {
				if len(partition.AcknowledgementBatches) > 0 {
					return true
				}
			}
		}
	}
	return false
}

// observeRequests records in s.sends which classes of requests the service sends, so that no fault waits for a request
// that never comes. It injects a fault without an effect, whose selector sees every request.
func (s *service) observeRequests() {
	s.sends = map[*requestClass]*atomic.Bool{outputRequests: {}, commitRequests: {}, workRequests: {}}
	s.cluster.Inject(mqtest.AnyRequest, mqtest.Fault{When: func(r *mqtest.Request) bool {
		for class, sent := range s.sends {
			if class.matches(r.Body) && s.processOn(r.Host) != nil {
				sent.Store(true)
			}
		}
		return false // the cluster would keep every matching request in memory
	}})
}

// heldRequest is a request that has reached its broker, and waits there for one call of pass, drop or respond.
type heldRequest struct {
	*mqtest.Request
	sender   *Process
	response chan kmsg.Response
}

// holdNextRequest lets skip matching requests of a service pass, and holds the next. It returns nil if none comes
// in the time that a recovery may take.
func holdNextRequest(cluster *mqtest.Cluster, s *service, class *requestClass, skip int) *heldRequest {
	s.sends[class].Store(false) // stays false if no such request comes, and later faults then skip this class
	held := make(chan *heldRequest)
	tooLate := make(chan struct{})
	defer close(tooLate)

	injected := cluster.Inject(mqtest.AnyRequest, mqtest.Fault{
		Optional: true,
		Skip:     skip,
		When:     func(r *mqtest.Request) bool { return class.matches(r.Body) && s.processOn(r.Host) != nil },
		Handle: func(r *mqtest.Request) kmsg.Response {
			h := &heldRequest{Request: r, sender: s.processOn(r.Host), response: make(chan kmsg.Response)}
			select {
			case held <- h:
				return <-h.response
			case <-tooLate:
				return r.Serve()
			}
		},
	})
	defer injected.Remove()

	select {
	case h := <-held:
		s.sends[class].Store(true)
		return h
	case <-time.After(s.timing.recovery):
		return nil
	}
}

func (h *heldRequest) respond(resp kmsg.Response) { h.response <- resp }

// pass lets the request go on as if nothing had happened.
func (h *heldRequest) pass() { h.respond(h.Serve()) }

// drop closes the request's connection.
func (h *heldRequest) drop() { h.respond(nil) }

// String names the sender and the request.
func (h *heldRequest) String() string { return fmt.Sprintf("%s's %v", h.sender.Name, h.Request) }
