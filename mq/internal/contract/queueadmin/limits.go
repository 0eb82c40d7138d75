package queueadmin

// Limits is a set of the limits that can hold a queue up. The numbers are part of the protocol.
type Limits uint32

// Each of these is a set of one limit.
const (
	LimitUnfinished Limits = 1 << iota
	LimitLocks
	LimitSessions
	LimitMembers
	LimitGroups
	LimitMemberBytes
)

// LimitText describes a limit to an operator.
type LimitText struct {
	Limit Limits
	// Label has a few words. Sentence also names the setting, if there is one.
	Label, Sentence string
	// Cure tells an operator what to do.
	Cure string
}

var limitTexts = [...]LimitText{
	{
		LimitUnfinished, "too many unfinished",
		"a queue has reached its limit of unfinished messages in a partition; newer ones wait until some are finished",
		"finish or cancel the oldest messages, or add partitions to the topic",
	},
	{
		LimitLocks, "too many locks",
		"a queue has reached its limit of locks in a partition (queue.locks.max); further messages wait until some are settled",
		"settle messages sooner, or raise queue.locks.max",
	},
	{
		LimitSessions, "too many sessions",
		"receivers wait: the broker has reached its limit of sessions (group.share.max.share.sessions)",
		"run fewer receivers, or raise group.share.max.share.sessions",
	},
	{
		LimitMembers, "too many receivers",
		"receivers are refused: a queue has reached its limit of members (group.share.max.size)",
		"run fewer receivers with more Concurrency each, or raise group.share.max.size",
	},
	{
		LimitGroups, "too many queues",
		"a new queue is refused: the cluster has reached its limit of groups (max.groups)",
		"delete queues and groups that are not used, or raise max.groups",
	},
	{
		LimitMemberBytes, "too many members",
		"receivers wait: the members of all groups have reached their limit of memory (queued.max.request.bytes)",
		"run fewer consumers and receivers, or raise queued.max.request.bytes",
	},
}

// Texts describes each limit in the set.
func (l Limits) Texts() (texts []LimitText) {
	for _, text := range limitTexts {
		if l&text.Limit != 0 {
			texts = append(texts, text)
		}
	}
	return texts
}

// Limits returns the limits that hold the queue up at any broker.
func (info *Info) Limits() Limits {
	limits := info.LeaderLimits | info.CoordinatorLimits
	if info.AtLimit {
		limits |= LimitUnfinished
	}
	return limits
}
