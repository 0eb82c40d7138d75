package topology

import (
	"crypto/sha256"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// Key returns the name of the znode of an exchange or a queue.
func Key(vhost, name string) string { return url.QueryEscape(vhost) + ":" + url.QueryEscape(name) }

// Znode returns the name of the binding's znode. Bindings that differ only in the form of their arguments share it.
func (b *Binding) Znode() string {
	identity := amqpfield.AppendShort(fmt.Appendf(nil, "%s %s ", b.SourceID, b.DestinationID), b.Key)
	sum := sha256.Sum256(b.Arguments.Canonical().Append(identity))
	return fmt.Sprintf("%x", sum[:16])
}

// The types of exchanges.
const (
	Direct   = "direct"
	Fanout   = "fanout"
	Topic    = "topic"
	Headers  = "headers"
	Delayed  = "x-delayed-message"
	JMSTopic = "x-jms-topic"
)

// ExchangeTypes lists the types of exchanges.
var ExchangeTypes = []string{Direct, Fanout, Topic, Headers, Delayed, JMSTopic}

// CheckName returns an error if a znode cannot hold a name or a routing key.
func CheckName(name string) error {
	if len(name) > amqpfield.ShortMax || !utf8.ValidString(name) {
		return fmt.Errorf("%.60q is not %d bytes of UTF-8 at most", name, amqpfield.ShortMax)
	}
	return nil
}

// BuiltinNames are the exchanges that every virtual host has.
var BuiltinNames = []string{"", "amq.direct", "amq.fanout", "amq.headers", "amq.match", "amq.topic"}

var builtinTypes = map[string]string{"": Direct, "amq.direct": Direct, "amq.fanout": Fanout, "amq.headers": Headers, "amq.match": Headers, "amq.topic": Topic}

// Builtin returns one of the exchanges of BuiltinNames, or nil.
func Builtin(vhost, name string) *Exchange {
	kind, ok := builtinTypes[name]
	if !ok {
		return nil
	}
	return &Exchange{ID: Key(vhost, name), VirtualHost: vhost, Name: name, Type: kind, Durable: true}
}

const (
	exchangeWord = "exchange."
	// topicBytesMax leaves space in a topic name for the suffix of a priority.
	topicBytesMax = 230
)

// QueueTopic returns the topic of a queue, by which ACLs name it too: PREFIX.NAME in the virtual host "/", else
// PREFIX-VHOST.NAME. strict escapes the name's dots and underscores too. That is the fallback, on a cluster without
// ACLs, when brokers refuse the usual topic because it differs from another only in those characters.
func QueueTopic(prefix, vhost, name string, strict bool) string {
	escaped := escape(name, strict)
	if rest, ok := strings.CutPrefix(escaped, exchangeWord); ok { // it must not collide with an ExchangeTopic
		escaped = "exchange--2e" + rest // --2e is the escaped dot
	}

	// Brokers give the suffixes .replies and .priorityN a meaning, so the first letter of such a suffix is escaped.
	start := strings.LastIndexByte(escaped, '.') + 1
	suffix := escaped[start:]
	isPriority := strings.HasPrefix(suffix, "priority") && len(suffix) == len("priority1")
	if suffix == "replies" || isPriority {
		escaped = fmt.Sprintf("%s--%02x%s", escaped[:start], suffix[0], suffix[1:])
	}
	return topicIn(prefix, vhost, escaped)
}

// ExchangeTopic returns the name by which ACLs of topics name an exchange. No such topic exists.
func ExchangeTopic(prefix, vhost, name string) string {
	return topicIn(prefix, vhost, exchangeWord+escape(name, keepPunctuation))
}

// LevelTopic returns the topic of a level of priority, as mq.QueueConfig.Priorities names it.
func LevelTopic(topic string, level int) string {
	if level == 0 {
		return topic
	}
	if level > 7 {
		return topic + ".priority7--plus" + strconv.Itoa(level-7)
	}
	return topic + ".priority" + strconv.Itoa(level)
}

// topicIn returns the topic for an escaped name in a virtual host.
func topicIn(prefix, vhost, escaped string) string {
	if vhost != "/" {
		prefix += "-" + escape(vhost, escapePunctuation)
	}
	topic := prefix + "." + escaped
	if len(topic) > topicBytesMax { // the end becomes three hyphens and 32 digits of a hash
		sum := sha256.Sum256([]byte(topic))
		topic = fmt.Sprintf("%s---%x", topic[:topicBytesMax-35], sum[:16])
	}
	return topic
}

// The values of strict, which says whether dots and underscores are escaped too.
const keepPunctuation, escapePunctuation = false, true

// escape writes each byte that a topic name cannot have as two hyphens and two hexadecimal digits. It also escapes each
// hyphen that could be mistaken for the start of an escape.
func escape(name string, strict bool) string {
	plain := func(c byte) bool {
		alphanumeric := ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z') || ('0' <= c && c <= '9')
		return alphanumeric || (!strict && (c == '.' || c == '_'))
	}
	var out []byte
	for i := range len(name) {
		c := name[i]
		plainHyphen := c == '-' && (i+1 == len(name) || plain(name[i+1]))
		if plain(c) || plainHyphen {
			out = append(out, c)
		} else {
			out = fmt.Appendf(out, "--%02x", c)
		}
	}
	return string(out)
}
