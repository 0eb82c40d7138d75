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

// The rules for the management of queues (package queueadmin). A queue is a share group with the topics that it reads,
// so an operation needs rights on both. The handler calls NeedQueue before the operation, and ScreenQueue on the
// result.
//
// A queue's filter selects the messages that it wants. Its redrive group (the name plus share.RedriveSuffix) records
// which dead letters were sent back or dropped. Unused topics are those that no other group uses.

// needEach is Need for several resources. Its error names the first denied resource.
func (a *Access) needEach(op acl.Operation, t acl.Type, names ...string) *queueadmin.Error {
	for _, name := range names {
		if code := a.Need(op, t, name); code != kerr.None {
			return queueadmin.Refusal(code, "%s on %s %.250q", acl.Operations[op], acl.Types[t], name)
		}
	}
	return nil
}

// NeedQueue authorizes an operation on a queue. Some topics in q are optional for the operation: NeedQueue removes
// those from q if the client lacks the right to them.
func (a *Access) NeedQueue(img *metadata.Image, op queueadmin.Op, q *queueadmin.Queue) *queueadmin.Error {
	name := string(q.Name)
	if len(name) > backend.GroupNameMax {
		return queueadmin.Refusal(kerr.InvalidGroupID, "the name has %d bytes", len(name))
	}
	if name == "" { // all queues
		return nil
	}

	needGroup := func(op acl.Operation) *queueadmin.Error { return a.needEach(op, acl.Group, name) }
	needTopics := func(op acl.Operation) *queueadmin.Error { return a.needEach(op, acl.Topic, q.Topics...) }

	var denials []*queueadmin.Error // nil for each right that the client has
	switch op {
	case queueadmin.CountDelayed, queueadmin.CountMessages:
		denials = append(denials, needTopics(countRight(img, q)))
	case queueadmin.CountDead:
		denials = append(denials, a.needEach(acl.Describe, acl.Topic, q.DeadLetters))
	case queueadmin.ListDelayed:
		denials = append(denials, needTopics(acl.Read))
	case queueadmin.CancelDelayed:
		denials = append(denials, needGroup(acl.Read), needTopics(acl.Read), needTopics(acl.Delete))
	case queueadmin.PurgeDelayed, queueadmin.Purge, queueadmin.PurgeChosenDelayed, queueadmin.Cancel:
		// Read is enough, since any member could discard these messages by acknowledging them.
		denials = append(denials, needGroup(acl.Read), needTopics(acl.Read))
		q.Unused = slices.DeleteFunc(q.Unused, func(topic string) bool { return !a.Can(acl.Delete, acl.Topic, topic) })
	case queueadmin.ListRunning, queueadmin.ListRetrying, queueadmin.RetryNow, queueadmin.FindDelayed, queueadmin.Find:
		// Describe is not enough, since the results have the error texts of the queue's members.
		denials = append(denials, needGroup(acl.Read), needTopics(acl.Read))
	case queueadmin.Create:
		denials = append(denials, needGroup(acl.Read), needGroup(acl.DescribeConfigs), needGroup(acl.AlterConfigs), needTopics(acl.Read))
	case queueadmin.DeleteOrphan:
		denials = append(denials, needGroup(acl.Read), needGroup(acl.Delete), needGroup(acl.AlterConfigs), needTopics(acl.Read))
	case queueadmin.MarkLetters:
		return cmp.Or(a.needEach(acl.Read, acl.Group, name+share.RedriveSuffix), a.needEach(acl.Read, acl.Topic, q.DeadLetters))
	case queueadmin.Users: // asks which of the topics other groups use
		q.Topics = slices.DeleteFunc(q.Topics, func(topic string) bool { return !a.canDescribe(topic) })
		if q.Deleting && q.DeadLetters != "" {
			denials = append(denials, a.needEach(acl.Delete, acl.Group, name+share.RedriveSuffix), a.needEach(acl.Describe, acl.Topic, q.DeadLetters))
		}
	}
	if op == queueadmin.Delete || q.Deleting {
		denials = append(denials, needGroup(acl.Delete), needGroup(acl.AlterConfigs))
	}
	return cmp.Or(needGroup(acl.Describe), cmp.Or(denials...))
}

// countRight returns the right on its topics that counting a queue takes. A count under a filter reveals something
// about the messages' headers. So it takes Read, unless a reader of these topics has declared the filter.
func countRight(img *metadata.Image, q *queueadmin.Queue) acl.Operation {
	config := img.GroupConfig(string(q.Name))
	if usesCallersFilter(config, q) || mayFilterUndeclaredTopic(config, q.Topics) {
		return acl.Read
	}
	return acl.Describe
}

// usesCallersFilter reports whether the request brings a filter, which applies while the queue is undeclared.
func usesCallersFilter(config map[string]string, q *queueadmin.Queue) bool {
	// Every declaration sets KeyReset. A purge or a cancellation before that sets it too, but leaves a placeholder.
	isDeclared := config[share.KeyReset] != "" && !share.HasPlaceholder(config)
	bringsFilter := q.Assumed != nil && len(q.Assumed.Subjects)+len(q.Assumed.Headers) > 0
	return bringsFilter && !isDeclared
}

// mayFilterUndeclaredTopic reports whether a stored filter may be applied to a topic that the queue has not declared.
func mayFilterUndeclaredTopic(config map[string]string, topics []string) bool {
	declared := slices.Collect(share.Sources(config[share.KeyTopics]))
	// KeyReceivers lists the receivers' configurations, each of which may have a filter.
	mayHaveFilter := config[share.KeyFilter] != "" || config[share.KeyReceivers] != ""
	return mayHaveFilter && slices.ContainsFunc(topics, func(topic string) bool {
		return !slices.Contains(declared, topic) && !slices.Contains(declared, share.BaseTopic(topic))
	})
}

// HidesQueueTopic reports whether a queue has no group yet, and consists of a topic that the client may not describe.
// Such a queue must look as if it did not exist. d may be nil.
func (a *Access) HidesQueueTopic(d *queueadmin.Definition) bool {
	return d != nil && d.OnlyTopic && slices.ContainsFunc(d.Topics, func(topic string) bool { return !a.canDescribe(topic) })
}

// ScreenQueue checks the rights to the topics that only an operation's result names, and edits or fails that result. q
// is the first queue of the request.
func (a *Access) ScreenQueue(img *metadata.Image, q *queueadmin.Queue, r *queueadmin.Result) {
	if a.HidesQueueTopic(r.Definition) {
		r.Definition = new(queueadmin.Definition)
	}
	if d := r.Definition; d != nil && slices.ContainsFunc(d.Topics, func(topic string) bool { return !a.canDescribe(topic) }) {
		r.Definition = nil
		r.Error = queueadmin.Refusal(kerr.TopicAuthorizationFailed, "Describe on the queue's topics")
	}
	if q.Deleting && r.Error == nil { // the client will delete the topics that no other group uses, and must not fail halfway
		// A topic that does not exist is no reason to refuse.
		r.Unused = slices.DeleteFunc(r.Unused, func(topic string) bool { return img.Topics.Get(topic) == nil && !a.Can(acl.Delete, acl.Topic, topic) })
		r.Error = a.needEach(acl.Delete, acl.Topic, r.Unused...)
	}
}
