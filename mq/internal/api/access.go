package api

import (
	"fmt"
	"log/slog"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// access authorizes the client of a call, by the ACLs as of the request's arrival or the last renew. It is nil if there
// is no authorizer or the client is a super user. can and need accept a nil access, and allow everything.
type access struct {
	cl     *call
	client acl.Client
	img    *metadata.Image
	// amendments change the handler's response before it is sent.
	amendments []func(kmsg.Response)
}

// accessOf returns the access of a call's client.
func (s *Server) accessOf(cl *call) *access {
	client := cl.c.client
	if cl.forwarded != nil {
		if client = *cl.forwarded; client.Principal == "" {
			return nil // the broker's own request
		}
	}
	if slices.Contains(s.cfg.Authorizer.SuperUsers, client.Principal) {
		return nil
	}
	return &access{cl: cl, client: client, img: s.backend.Metadata.Image()}
}

// rule authorizes the requests of one API before their handler runs.
type rule struct {
	// upTo is the last version that the rule was written for. A later version may name resources in new ways.
	upTo int16
	// check removes the denied resources from the request. It returns false if it has responded itself.
	check func(*access) bool
}

// newRule makes a rule of a function that writes denials into an empty response. If check returns false, that response
// is sent. Otherwise the handler runs, and check must have registered amendments for its denials.
func newRule[Req kmsg.Request, Resp kmsg.Response](upTo int16, check func(a *access, req Req, refusals Resp) bool) rule {
	return rule{upTo, func(a *access) bool {
		refusals := response[Resp](a.cl)
		if check(a, a.cl.req.(Req), refusals) {
			return true
		}
		a.amendments = nil
		if p, ok := a.cl.req.(*kmsg.ProduceRequest); ok && p.Acks == 0 {
			a.cl.c.close() // there is no other way to tell the client
		}
		a.cl.reply(refusals)
		return false
	}}
}

// authorize applies the API's rule, and reports whether the handler is to run. Without a rule the connection ends.
func (a *access) authorize() (bool, error) {
	r, ok := rules.Get()[a.cl.key]
	if !ok || a.cl.version > r.upTo {
		return false, fmt.Errorf("request of api key %d version %d is for super users only", a.cl.key, a.cl.version)
	}
	return r.check(a), nil
}

// amend registers a change to the handler's response, which runs on the goroutine that sends it.
func amend[Resp kmsg.Response](a *access, change func(Resp)) {
	a.amendments = append(a.amendments, func(resp kmsg.Response) { change(resp.(Resp)) })
}

// removeDenied removes the items that check denies from a request's list, and returns a refusal for each. The list
// never becomes nil, which often means "all".
func removeDenied[T, R any](requested *[]T, check func(*T) kerr.Code, refusal func(item *T, code int16) R) (refused []R) {
	kept := (*requested)[:0]
	for i := range *requested {
		item := &(*requested)[i]
		if code := check(item); code != kerr.None {
			refused = append(refused, refusal(item, int16(code)))
		} else {
			kept = append(kept, *item)
		}
	}
	*requested = kept
	return refused
}

// mergeDenied has a list of refusals appended to the same list of the handler's response. It reports whether the
// handler is to run: it is not if there are refusals and no item is left.
func mergeDenied[Resp kmsg.Response, R any](a *access, left int, refusals Resp, list func(Resp) *[]R) bool {
	refused := *list(refusals)
	if len(refused) == 0 {
		return true
	}
	amend(a, func(resp Resp) { *list(resp) = append(*list(resp), refused...) })
	return left > 0
}

// permits stores the error code for a whole request in field, and reports whether it is None.
func permits(field *int16, code kerr.Code) bool {
	*field = int16(code)
	return code == kerr.None
}

// can reports whether the client may do something. Unlike need it logs nothing, so it suits filters and alternatives.
func (a *access) can(op acl.Operation, t acl.Type, name string) bool {
	switch {
	case a == nil:
		return true
	case a.isBarred(op, t, name):
		return false
	case t == acl.Topic:
		return a.canTopic(op, name)
	}
	return a.grants(a.img.ACLs.Judge(a.client, op, t, name))
}

func (a *access) grants(v acl.Verdict) bool {
	return !a.img.ACLsHidden && (v == acl.Allowed || (v == acl.NoACL && a.cl.c.s.cfg.Authorizer.AllowEveryoneIfNoACLFound))
}

// need returns None if the client may do something. Otherwise it logs the denial and returns its error code.
func (a *access) need(op acl.Operation, t acl.Type, name string) kerr.Code {
	if a.can(op, t, name) {
		return kerr.None
	}
	level := slog.LevelInfo
	if op == acl.ClusterAction { // the client is most likely a broker, whose replication then stalls
		level = slog.LevelWarn
	}
	a.cl.c.s.accessLog.log(level, "access denied", "principal", fmt.Sprintf("%.300s", a.client.Principal), "host", a.client.Host,
		"operation", acl.Operations[op], "resource", fmt.Sprintf("%s:%.300s", acl.Types[t], name), "request", a.cl.key.Name())
	switch t {
	case acl.Topic:
		return kerr.TopicAuthorizationFailed
	case acl.Group:
		return kerr.GroupAuthorizationFailed
	case acl.Txn:
		return kerr.TransactionalIDAuthorizationFailed
	}
	return kerr.ClusterAuthorizationFailed
}

func (a *access) canCluster(op acl.Operation) bool { return a.can(op, acl.Cluster, acl.ClusterName) }

func (a *access) needCluster(op acl.Operation) kerr.Code {
	return a.need(op, acl.Cluster, acl.ClusterName)
}

// needTopic is need for a topic that requests name by id from version idsFrom on. It refuses an unknown id itself,
// because the handler might know the id by the time it runs.
func (a *access) needTopic(op acl.Operation, name string, id [16]byte, idsFrom int16) kerr.Code {
	if a.cl.version >= idsFrom {
		if name = topicName(a.img, id); name == "" {
			return kerr.UnknownTopicID
		}
	}
	return a.need(op, acl.Topic, name)
}

func (a *access) canDescribe(topic string) bool { return a.can(acl.Describe, acl.Topic, topic) }

// narrow reduces the authorized operations in a response (KIP-430) to the client's. A negative value: not requested.
func (a *access) narrow(operations *int32, t acl.Type, name string) {
	for op := acl.Read; *operations > 0 && int(op) < len(acl.Operations); op++ {
		if *operations&(1<<op) != 0 && !a.can(op, t, name) {
			*operations &^= 1 << op
		}
	}
}
