package stomp

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// The gateway maps STOMP's destinations to AMQP's exchanges and routing keys, as RabbitMQ does.

// kind is the first part of a destination.
type kind string

const (
	kindQueue    kind = "/queue"       // a queue that is declared by its first use
	kindExisting kind = "/amq/queue"   // a queue that somebody else declares
	kindTopic    kind = "/topic"       // a routing key of topicExchange
	kindExchange kind = "/exchange"    // an exchange, and perhaps a routing key
	kindTemp     kind = "/temp-queue"  // a connection's own queue for replies, only in reply-to
	kindReply    kind = "/reply-queue" // what the receiver of a request sees of such a queue
)

var kinds = []kind{kindQueue, kindExisting, kindTopic, kindExchange, kindTemp, kindReply}

const topicExchange = "amq.topic"

// destination is where a SEND goes, or what a SUBSCRIBE reads. A queue is a key of the default exchange, "".
type destination struct {
	kind          kind
	exchange, key string
}

// cutKind splits a destination into its kind and the text behind the kind's slash. A text that does not begin with a
// slash is the name of a queue.
func cutKind(text string) (_ kind, rest string, ok bool) {
	if !strings.HasPrefix(text, "/") {
		return kindQueue, strings.ReplaceAll(text, "/", "%2F"), true // parseDestination unescapes the slashes again
	}
	for _, k := range kinds {
		if text == string(k) {
			return k, "", true
		}
		if rest, found := strings.CutPrefix(text, string(k)+"/"); found {
			return k, rest, true
		}
	}
	return "", "", false
}

// parseDestination converts the header "destination" to an exchange and a routing key.
func parseDestination(text string) (destination, error) {
	k, rest, ok := cutKind(text)
	if !ok {
		return destination{}, refusal("Unknown destination", "destination %.300q begins with none of %s", text, kinds)
	}

	d := destination{kind: k}
	var malformed bool
	switch k {
	case kindTemp, kindReply: // the name of a reply queue is taken literally
		d.key = rest
		malformed = rest == ""
	case kindQueue, kindExisting:
		d.key = unescapeName(rest)
		malformed = rest == "" || strings.Contains(rest, "/")
	case kindTopic:
		d.exchange = topicExchange
		d.key = unescapeName(rest)
		malformed = rest == "" || strings.Contains(rest, "/")
	case kindExchange:
		exchange, key, _ := strings.Cut(rest, "/")
		d.exchange, d.key = unescapeName(exchange), unescapeName(key)
		malformed = exchange == "" || strings.Contains(key, "/")
	}

	switch {
	case malformed:
		return d, refusal("Invalid destination", "destination %.300q has an empty name, or a slash that is not written %%2F", text)
	case max(len(d.exchange), len(d.key)) > amqpfield.ShortMax:
		return d, refusal("Invalid destination", "destination %.300q has a name of more than %d bytes", text, amqpfield.ShortMax)
	}
	return d, nil
}

// formatDestination returns the destination of a MESSAGE.
func formatDestination(exchange, key string) string {
	switch {
	case exchange == "":
		return string(kindQueue) + "/" + escapeName(key)
	case exchange == topicExchange:
		return string(kindTopic) + "/" + escapeName(key)
	case key == "":
		return string(kindExchange) + "/" + escapeName(exchange)
	}
	return string(kindExchange) + "/" + escapeName(exchange) + "/" + escapeName(key)
}

// formatReplyTo converts the reply-to of AMQP, which is the name of a queue, to a destination for a SEND. A value that
// already is such a destination stays as it is.
func formatReplyTo(replyTo string) string {
	for _, k := range kinds {
		if k != kindTemp && strings.HasPrefix(replyTo, string(k)+"/") {
			return replyTo
		}
	}
	return string(kindReply) + "/" + replyTo
}

// unescapeName decodes only the escape of a slash, although escapeName writes other escapes too. RabbitMQ does the
// same.
func unescapeName(name string) string { return strings.ReplaceAll(name, "%2F", "/") }

func escapeName(name string) string {
	escaped := make([]byte, 0, 64)
	for _, c := range []byte(name) {
		unprintable := c < ' ' || c > 0x7f
		if c == '/' || c == '%' || unprintable {
			escaped = fmt.Appendf(escaped, "%%%02X", c)
		} else {
			escaped = append(escaped, c)
		}
	}
	return string(escaped)
}

// subscriptionQueue returns the name of a subscription's own queue. Durable subscriptions find their messages by it, so
// it must stay the same in every release.
func subscriptionQueue(d destination, id string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%x/%x/%x", d.exchange, d.key, id))
	return "stomp-subscription-" + base64.RawURLEncoding.EncodeToString(sum[:16])
}
