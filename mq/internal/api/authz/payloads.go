package authz

import (
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// Some topics hold payloads that belong to other topics, their sources. Such a topic must not give a client a way
// around the ACLs of a source. There are three kinds:
//   - The internal topics for delayed messages and for share groups' state hold data of any topic.
//   - A queue's reply and priority topics belong to the queue's own topic.
//   - A dead-letter topic holds failed messages ("letters"). Its setting share.KeyLetterSources lists their sources.

// canTopic is Can for a topic.
func (a *Access) canTopic(op acl.Operation, name string) bool {
	holdsOtherTopics := name == delay.Topic || name == topicname.ShareState
	switch {
	case name == delay.Topic && (op == acl.Write || op == acl.Describe):
		// No Allow is needed here, because each delayed message needs Write on the topic that it is for.
		return a.img.ACLs.Judge(a.client, op, acl.Topic, name) != acl.Denied
	case holdsOtherTopics && op != acl.Describe && op != acl.DescribeConfigs:
		return a.canEveryTopic(op) // these hold the messages, errors and hashes of keys of any topic
	case op == acl.Read:
		return a.canReadOwnRecords(name) && a.canReadLetterSources(name)
	}
	return a.topicACLsAllow(op, name)
}

// topicACLsAllow reports what a topic's own ACLs allow, whatever its sources are.
func (a *Access) topicACLsAllow(op acl.Operation, topic string) bool {
	return a.grants(a.img.ACLs.Judge(a.client, op, acl.Topic, topic))
}

// canEveryTopic reports whether the client may do something to every topic, present or future.
func (a *Access) canEveryTopic(op acl.Operation) bool {
	return a.grants(a.img.ACLs.JudgeEvery(a.client, op, acl.Topic))
}

// canReadOwnRecords reports whether the client may read a topic, ignoring its dead letters. A queue's reply and
// priority topics are created on demand and often have no ACLs. So a wildcard, or the lack of an ACL, opens them only
// to users of the queue's topic. An ACL that names them always applies.
func (a *Access) canReadOwnRecords(topic string) bool {
	if !a.topicACLsAllow(acl.Read, topic) {
		return false
	}
	queue, isReplyTopic := queueTopicOf(topic)
	if queue == "" || a.img.Topics.Get(queue) == nil {
		return true
	}

	usesQueue := a.topicACLsAllow(acl.Read, queue) || (isReplyTopic && a.topicACLsAllow(acl.Write, queue))
	// JudgeNamed ignores the wildcard, and prefixes that are no longer than the queue's name.
	return usesQueue || a.img.ACLs.JudgeNamed(a.client, acl.Read, acl.Topic, topic, len(queue)) == acl.Allowed
}

// queueTopicOf returns the queue's topic for the name of a reply or priority topic, and otherwise "".
func queueTopicOf(topic string) (queue string, isReplyTopic bool) {
	dot := strings.LastIndexByte(topic, '.')
	if dot < 0 {
		return "", false
	}
	if topic[dot:] == relay.RepliesSuffix {
		return topic[:dot], true
	}
	level, hasInfix := strings.CutPrefix(topic[dot:], share.PriorityInfix)
	if !hasInfix {
		return "", false
	}
	_, err := strconv.ParseUint(level, 10, 31)
	isPriority := err == nil || share.BaseTopic(topic) != topic // the suffix is a number, or the name of a level
	if !isPriority {
		return "", false
	}
	return topic[:dot], false
}

// canReadLetterSources reports whether the client may read every source of the dead letters in a topic.
func (a *Access) canReadLetterSources(topic string) bool {
	t := a.img.Topics.Get(topic)
	if t == nil {
		return true
	}
	for source := range share.Sources(t.Config[share.KeyLetterSources]) {
		if source == share.AllSources || topicname.Internal(source) {
			return a.canEveryTopic(acl.Read)
		}
		if !a.canReadOwnRecords(source) {
			return false
		}
	}
	return true
}

// needAlterConfigs authorizes changes to the configuration of a resource. A nil value removes a key. AlterConfigs alone
// is not enough for settings that expose dead letters, or that make brokers read or write a topic for a group.
func (a *Access) needAlterConfigs(of backend.Resource, changes map[string]*string) kerr.Code {
	if code := a.needConfigs(acl.AlterConfigs, of.Type, of.Name); code != kerr.None {
		return code
	}
	sources, named := changes[share.KeyLetterSources]
	removesSources := named && sources == nil
	if removesSources && !a.canEveryTopic(acl.Read) {
		// Checking the listed sources would not do: a broker may add one before the removal takes effect.
		return kerr.TopicAuthorizationFailed
	}
	if of.Type != kmsg.ConfigResourceTypeGroupConfig {
		return kerr.None
	}
	return a.needGroupConfigTopics(of.Name, changes)
}

// needGroupConfigTopics checks the rights to the topics that brokers would read or write for a group after the changes.
func (a *Access) needGroupConfigTopics(group string, changes map[string]*string) kerr.Code {
	// A group's topics are listed in one setting, and in the stored configurations of its receivers.
	topics := apimsg.Text(changes[share.KeyTopics])
	if registry, _ := share.ParseRegistry(apimsg.Text(changes[share.KeyReceivers])); registry != nil {
		topics = strings.Join(append(registry.Topics(), topics), ",")
	}
	if code := a.needQueueTopics(group, topics); code != kerr.None {
		return code
	}

	for _, topic := range affectedLetterTopics(a.img.GroupConfig(group), changes) {
		if code := a.Need(acl.Write, acl.Topic, topic); code != kerr.None {
			return code // brokers write only where the client could write itself
		}
	}
	return kerr.None
}

// affectedLetterTopics returns the dead-letter topics to which changes of a group's configuration can send more data.
// Two keys can name such a topic. For each key, the result has
//   - the new topic, if the changes set the key;
//   - else the present topic, if they change from which topics letters may come (KeyLettersFrom);
//   - else the present topic of Kafka's key, KeyLetterTopic, if they make its letters carry payloads (KeyLetterCopy).
func affectedLetterTopics(config map[string]string, changes map[string]*string) []string {
	_, changesSources := changes[share.KeyLettersFrom]
	enablesPayloads := strings.EqualFold(strings.TrimSpace(apimsg.Text(changes[share.KeyLetterCopy])), "true")
	// LetterTopics asks for each key that can name a dead-letter topic. Returning "" leaves that topic out.
	return share.LetterTopics(func(key string) string {
		if v, named := changes[key]; named {
			return apimsg.Text(v)
		}
		getsPayloads := enablesPayloads && key == share.KeyLetterTopic
		if changesSources || getsPayloads {
			return config[key]
		}
		return ""
	})
}
