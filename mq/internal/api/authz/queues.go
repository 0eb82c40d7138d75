package authz

import (
	"cmp"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// The rules for the management of queues.

// needEach is need for several resources, with an error that names the first that is denied.
func (a *Access) needEach(op acl.Operation, t acl.Type, names ...string) *queueadmin.Error {
	for _, name := range names {
		if code := a.Need(op, t, name); code != kerr.None {
			return queueadmin.Refusal(code, "%s on %s %.250q", acl.Operations[op], acl.Types[t], name)
		}
	}
	return nil
}

// NeedQueue authorizes an operation on a queue. Where a lesser right will do with less effect, it changes q instead.
func (a *Access) NeedQueue(img *metadata.Image, op queueadmin.Op, q *queueadmin.Queue) *queueadmin.Error {
	name := string(q.Name)
	if len(name) > backend.GroupNameMax {
		return queueadmin.Refusal(kerr.InvalidGroupID, "the name has %d bytes", len(name))
	}
	if name == "" { // all queues
		return nil
	}

	group := func(op acl.Operation) *queueadmin.Error { return a.needEach(op, acl.Group, name) }
	topics := func(op acl.Operation) *queueadmin.Error { return a.needEach(op, acl.Topic, q.Topics...) }

	var needs []*queueadmin.Error
	switch op {
	case queueadmin.CountDelayed, queueadmin.CountMessages:
		needs = append(needs, topics(countRight(img, q)))
	case queueadmin.CountDead:
		needs = append(needs, a.needEach(acl.Describe, acl.Topic, q.DeadLetters))
	case queueadmin.ListDelayed:
		needs = append(needs, topics(acl.Read))
	case queueadmin.CancelDelayed:
		needs = append(needs, group(acl.Read), topics(acl.Read), topics(acl.Delete))
	case queueadmin.PurgeDelayed, queueadmin.Purge, queueadmin.PurgeChosenDelayed, queueadmin.Cancel:
		// Any member could accept these messages unhandled.
		needs = append(needs, group(acl.Read), topics(acl.Read))
		q.Unused = slices.DeleteFunc(q.Unused, func(topic string) bool { return !a.Can(acl.Delete, acl.Topic, topic) })
	case queueadmin.ListRunning, queueadmin.ListRetrying, queueadmin.RetryNow, queueadmin.FindDelayed, queueadmin.Find:
		// The lists have the errors of its members.
		needs = append(needs, group(acl.Read), topics(acl.Read))
	case queueadmin.Create:
		needs = append(needs, group(acl.Read), group(acl.DescribeConfigs), group(acl.AlterConfigs), topics(acl.Read))
	case queueadmin.DeleteOrphan:
		needs = append(needs, group(acl.Read), group(acl.Delete), group(acl.AlterConfigs), topics(acl.Read))
	case queueadmin.MarkLetters:
		return cmp.Or(a.needEach(acl.Read, acl.Group, name+share.RedriveSuffix), a.needEach(acl.Read, acl.Topic, q.DeadLetters))
	case queueadmin.Users:
		q.Topics = slices.DeleteFunc(q.Topics, func(topic string) bool { return !a.canDescribe(topic) })
		if q.Deleting && q.DeadLetters != "" {
			needs = append(needs, a.needEach(acl.Delete, acl.Group, name+share.RedriveSuffix), a.needEach(acl.Describe, acl.Topic, q.DeadLetters))
		}
	}
	if op == queueadmin.Delete || q.Deleting {
		needs = append(needs, group(acl.Delete), group(acl.AlterConfigs))
	}
	return cmp.Or(group(acl.Describe), cmp.Or(needs...))
}

// countRight returns the right on its topics that counting a queue takes. A count under a filter reveals something
// about the messages' headers. So Describe is enough only for a queue without a filter, or for one that a reader of
// these topics has declared.
func countRight(img *metadata.Image, q *queueadmin.Queue) acl.Operation {
	config := img.GroupConfig(string(q.Name))
	if q.Assumed != nil && config[share.KeyReset] == "" && len(q.Assumed.Subjects)+len(q.Assumed.Headers) > 0 {
		return acl.Read
	}
	declared := slices.Collect(share.Sources(config[share.KeyTopics]))
	foreign := func(topic string) bool {
		return !slices.Contains(declared, topic) && !slices.Contains(declared, share.BaseTopic(topic))
	}
	if config[share.KeyFilter]+config[share.KeyReceivers] != "" && slices.ContainsFunc(q.Topics, foreign) {
		return acl.Read
	}
	return acl.Describe
}

// HidesQueueTopic reports whether a queue is known only by topics that the client may not describe. d may be nil.
func (a *Access) HidesQueueTopic(d *queueadmin.Definition) bool {
	return d != nil && d.OnlyTopic && slices.ContainsFunc(d.Topics, func(topic string) bool { return !a.canDescribe(topic) })
}

// ScreenQueue applies the rights that depend on a result. q is the first queue of the request.
func (a *Access) ScreenQueue(img *metadata.Image, q *queueadmin.Queue, r *queueadmin.Result) {
	if a.HidesQueueTopic(r.Definition) {
		r.Definition = new(queueadmin.Definition)
	}
	if d := r.Definition; d != nil && slices.ContainsFunc(d.Topics, func(topic string) bool { return !a.canDescribe(topic) }) {
		r.Definition, r.Error = nil, queueadmin.Refusal(kerr.TopicAuthorizationFailed, "Describe on the queue's topics")
	}
	if q.Deleting && r.Error == nil { // the deletion must not fail halfway
		r.Unused = slices.DeleteFunc(r.Unused, func(topic string) bool { return img.Topics.Get(topic) == nil && !a.Can(acl.Delete, acl.Topic, topic) })
		r.Error = a.needEach(acl.Delete, acl.Topic, r.Unused...)
	}
}
