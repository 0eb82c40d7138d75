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

// needEach checks the right to op on each named resource. It returns the refusal for the first denied one, or nil.
func (a *Access) needEach(op acl.Operation, t acl.Type, names ...string) *queueadmin.Error {
	for _, name := range names {
		if code := a.Need(op, t, name); code != kerr.None {
			return queueadmin.Refusal(code, "%s on %s %.250q", acl.Operations[op], acl.Types[t], name)
		}
	}
	return nil
}

// NeedQueue authorizes an operation on a queue, and returns the refusal for the first missing right. Where the
// operation can do without a topic, NeedQueue removes a denied topic from q instead.
func (a *Access) NeedQueue(img *metadata.Image, op queueadmin.Op, q *queueadmin.Queue) *queueadmin.Error {
	name := string(q.Name)
	if len(name) > backend.GroupNameMax {
		return queueadmin.Refusal(kerr.InvalidGroupID, "the name has %d bytes", len(name))
	}
	if name == "" { // asks for all queues: the handler checks the rights to each one in the result
		return nil
	}

	needGroup := func(op acl.Operation) *queueadmin.Error { return a.needEach(op, acl.Group, name) }
	needTopics := func(op acl.Operation) *queueadmin.Error { return a.needEach(op, acl.Topic, q.Topics...) }

	var checks []*queueadmin.Error // one result for each right: nil if the client has it, or else the refusal
	switch op {
	case queueadmin.CountDelayed, queueadmin.CountMessages:
		checks = append(checks, needTopics(countRight(img, q)))
	case queueadmin.CountDead:
		checks = append(checks, a.needEach(acl.Describe, acl.Topic, q.DeadLetters))
	case queueadmin.FindDead:
		checks = append(checks, a.needEach(acl.Read, acl.Topic, q.DeadLetters))
	case queueadmin.ListDelayed:
		checks = append(checks, needTopics(acl.Read))
	case queueadmin.CancelDelayed:
		checks = append(checks, needGroup(acl.Read), needTopics(acl.Read), needTopics(acl.Delete))
	case queueadmin.PurgeDelayed, queueadmin.Purge, queueadmin.PurgeChosenDelayed, queueadmin.Cancel:
		// Read is enough, since any member could discard these messages by acknowledging them.
		checks = append(checks, needGroup(acl.Read), needTopics(acl.Read))
		// Unused lists the topics that no other group uses. Only those that the client may delete count as such.
		isKept := func(topic string) bool { return !a.Can(acl.Delete, acl.Topic, topic) }
		q.Unused = slices.DeleteFunc(q.Unused, isKept)
		q.Deletable = slices.DeleteFunc(slices.Clone(q.Topics), isKept)
	case queueadmin.ListRunning, queueadmin.ListRetrying, queueadmin.ListWaiting, queueadmin.RetryNow, queueadmin.FindDelayed, queueadmin.Find:
		// Describe is not enough, since the results have the error texts of the queue's members.
		checks = append(checks, needGroup(acl.Read), needTopics(acl.Read))
	case queueadmin.Create:
		checks = append(checks, needGroup(acl.Read), needGroup(acl.DescribeConfigs), needGroup(acl.AlterConfigs), needTopics(acl.Read))
	case queueadmin.Delete: // Topics may have settings that wait for the queue
		q.Topics = slices.DeleteFunc(q.Topics, func(topic string) bool { return !a.Can(acl.Read, acl.Topic, topic) })
	case queueadmin.DeleteOrphan:
		checks = append(checks, needGroup(acl.Read), needGroup(acl.Delete), needGroup(acl.AlterConfigs), needTopics(acl.Read))
	case queueadmin.MarkLetters:
		// This needs no right on the queue's own group. It writes to a second one, the redrive group, which records the
		// dead letters that were sent back or dropped.
		return cmp.Or(a.needEach(acl.Read, acl.Group, name+share.RedriveSuffix), a.needEach(acl.Read, acl.Topic, q.DeadLetters))
	case queueadmin.Users: // asks which of the topics other groups use
		q.Topics = slices.DeleteFunc(q.Topics, func(topic string) bool { return !a.canDescribe(topic) })
		if q.Deleting && q.DeadLetters != "" {
			checks = append(checks, a.needEach(acl.Delete, acl.Group, name+share.RedriveSuffix), a.needEach(acl.Describe, acl.Topic, q.DeadLetters))
		}
	}
	if op == queueadmin.Delete || q.Deleting { // Deleting marks an operation that prepares the deletion of the queue
		checks = append(checks, needGroup(acl.Delete), needGroup(acl.AlterConfigs))
	}
	// All these operations also need Describe on the group, as do those without a case above.
	return cmp.Or(needGroup(acl.Describe), cmp.Or(checks...))
}

// countRight returns the right on its topics that counting a queue's messages takes. That is usually Describe.
//
// But a queue may have a filter, and then only matching messages count. A client that can apply a filter of its choice
// to a topic could thus probe the messages' headers, so it needs Read. A filter is harmless for the topics that the
// queue was declared with (stored in its group's configuration), since the declaration took Read on them.
func countRight(img *metadata.Image, q *queueadmin.Queue) acl.Operation {
	config := img.GroupConfig(string(q.Name))
	if usesCallersFilter(config, q) || mayFilterUndeclaredTopic(config, q.Topics) {
		return acl.Read
	}
	return acl.Describe
}

// usesCallersFilter reports whether the count uses the request's own filter, q.Assumed, because the queue is
// undeclared. That filter also applies to an undeclared topic of a declared queue; see mayFilterUndeclaredTopic.
func usesCallersFilter(config map[string]string, q *queueadmin.Queue) bool {
	// Every declaration sets KeyReset. So does a purge or a cancellation on an undeclared queue, but that also marks
	// the configuration as a placeholder.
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
		// Each priority has a topic. Declaring that of priority 0, the base topic, covers them all.
		return !slices.Contains(declared, topic) && !slices.Contains(declared, share.BaseTopic(topic))
	})
}

// HidesQueueTopic reports whether a queue has no group yet, and consists of a topic that the client may not describe.
// Such a queue must look as if it did not exist. d may be nil.
func (a *Access) HidesQueueTopic(d *queueadmin.Definition) bool {
	return d != nil && d.OnlyTopic && slices.ContainsFunc(d.Topics, func(topic string) bool { return !a.canDescribe(topic) })
}

// ScreenQueue checks the rights to the topics that only an operation's result names. q is the first queue of the
// request. There are three checks:
//
//  1. A queue that HidesQueueTopic hides gets an empty definition.
//  2. Any other definition is refused unless the client may describe all its topics.
//  3. A client that is deleting the queue will go on to delete r.Unused, the topics that no other group uses. It is
//     refused now if it would fail halfway.
func (a *Access) ScreenQueue(img *metadata.Image, q *queueadmin.Queue, r *queueadmin.Result) {
	if a.HidesQueueTopic(r.Definition) {
		r.Definition = new(queueadmin.Definition)
	}
	if d := r.Definition; d != nil && slices.ContainsFunc(d.Topics, func(topic string) bool { return !a.canDescribe(topic) }) {
		r.Definition = nil
		r.Error = queueadmin.Refusal(kerr.TopicAuthorizationFailed, "Describe on the queue's topics")
	}
	if q.Deleting && r.Error == nil {
		// A topic that does not exist is no reason to refuse.
		r.Unused = slices.DeleteFunc(r.Unused, func(topic string) bool { return img.Topics.Get(topic) == nil && !a.Can(acl.Delete, acl.Topic, topic) })
		r.Error = a.needEach(acl.Delete, acl.Topic, r.Unused...)
	}
}
