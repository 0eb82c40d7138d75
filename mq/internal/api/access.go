package api

import (
	"fmt"
	"log/slog"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// access is what the client of a call may do, by the ACLs as they were when the request arrived, or at the last renew. It is nil if the client may do everything: there is no
// authorizer, or the client is a super user. can and need take a nil access.
type access struct {
	cl     *call
	client acl.Client
	img    *meta.Image
	// amendments complete the handler's answer.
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
	// upTo is the last version that the rule was written for: a later one may name resources in new ways.
	upTo int16
	// check takes what is refused out of the request. It returns false if it has answered the call.
	check func(*access) bool
}

// ruled makes a rule of a function that puts refusals into an empty response. If that returns false they are the answer. Otherwise the handler runs, and
// the function has had them added to the handler's answer.
func ruled[Req kmsg.Request, Resp kmsg.Response](upTo int16, check func(a *access, req Req, refusals Resp) bool) rule {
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

// authorize applies the rule of the call's API, and says whether the handler is to run. A request without a rule ends its connection.
func (a *access) authorize() (bool, error) {
	r, ok := rules[a.cl.key]
	if !ok || a.cl.version > r.upTo {
		return false, fmt.Errorf("request of api key %d version %d is for super users only", a.cl.key, a.cl.version)
	}
	return r.check(a), nil
}

// amend has the handler's answer changed before it is sent, on the goroutine that sends it.
func amend[Resp kmsg.Response](a *access, change func(Resp)) {
	a.amendments = append(a.amendments, func(resp kmsg.Response) { change(resp.(Resp)) })
}

// sift takes out of a request's list what judge refuses, and returns the refusals. A list that was not nil does not become nil, which often means "all".
func sift[T, R any](asked *[]T, judge func(*T) kerr.Code, refusal func(item *T, code int16) R) (refused []R) {
	kept := (*asked)[:0]
	for i := range *asked {
		item := &(*asked)[i]
		if code := judge(item); code != kerr.None {
			refused = append(refused, refusal(item, int16(code)))
		} else {
			kept = append(kept, *item)
		}
	}
	*asked = kept
	return refused
}

// beside has a list of refusals added to the same list of the handler's answer. It returns whether the handler has anything to do with what is left.
func beside[Resp kmsg.Response, R any](a *access, left int, refusals Resp, list func(Resp) *[]R) bool {
	refused := *list(refusals)
	if len(refused) == 0 {
		return true
	}
	amend(a, func(resp Resp) { *list(resp) = append(*list(resp), refused...) })
	return left > 0
}

// passes puts a code into the refusal of a whole request, and says that there is none.
func passes(field *int16, code kerr.Code) bool {
	*field = int16(code)
	return code == kerr.None
}

// can says whether the client may do something. It is for what is left out silently, or has another way.
func (a *access) can(op acl.Operation, t acl.Type, name string) bool {
	if a != nil && t == acl.Topic {
		return a.canTopic(op, name)
	}
	return a == nil || a.grants(a.img.ACLs.Judge(a.client, op, t, name))
}

func (a *access) grants(v acl.Verdict) bool {
	return !a.img.ACLsHidden && (v == acl.Allowed || v == acl.NoACL && a.cl.c.s.cfg.Authorizer.AllowEveryoneIfNoACLFound)
}

// need returns None if the client may do something, and else logs that and returns the code for the resource's type.
func (a *access) need(op acl.Operation, t acl.Type, name string) kerr.Code {
	if a.can(op, t, name) {
		return kerr.None
	}
	level := slog.LevelInfo
	if op == acl.ClusterAction { // most likely a broker, and then replication stands still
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

// needTopic is need for a topic that goes by its id from a version of the request on. An unknown id is refused here: the handler might know it by then.
func (a *access) needTopic(op acl.Operation, name string, id [16]byte, idsFrom int16) kerr.Code {
	if a.cl.version >= idsFrom {
		if name = topicName(a.img, id); name == "" {
			return kerr.UnknownTopicID
		}
	}
	return a.need(op, acl.Topic, name)
}

// sees says that the client may know of a topic.
func (a *access) sees(topic string) bool { return a.can(acl.Describe, acl.Topic, topic) }

// narrow leaves of the operations that an answer lists (KIP-430) those that the client may do. A negative value says that none were asked for.
func (a *access) narrow(operations *int32, t acl.Type, name string) {
	for op := acl.Read; *operations > 0 && int(op) < len(acl.Operations); op++ {
		if *operations&(1<<op) != 0 && !a.can(op, t, name) {
			*operations &^= 1 << op
		}
	}
}
