package intercept

import (
	"context"
	"reflect"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
)

// FixtureHost is the host, on a network in memory, of a test's fixtures. A broker with a Hook admits it beyond the
// limits on connections, which the test may have exhausted.
const FixtureHost = "mqtest"

// Hook sees the requests of all clients, and none of those between brokers. The goroutines of all connections call it.
type Hook interface {
	// Started is called when a broker begins to serve.
	Started(id int32, b Broker)
	// NotCreated is called for a topic that a client wanted to have created, while auto.create.topics.enable is off.
	NotCreated(topic string)
	// Watching reports whether Intercept wants to see requests at the moment.
	Watching() bool
	// Intercept returns nil to leave a request alone. Otherwise the broker calls respond once all earlier requests of
	// the connection have their responses. respond may block until ctx ends. If it returns nil, the connection is
	// closed.
	Intercept(r *Request) (respond func(ctx context.Context, serve Serve) kmsg.Response)
}

// Broker has what a test may ask of a broker without a connection. The functions may be called after the broker's end.
type Broker struct {
	// EndFetches makes the waiting fetches respond, so that their clients send new ones. It returns when they have
	// responded, or when ctx ends.
	EndFetches func(ctx context.Context)
	// CreateTopicAlone creates a topic with the default settings if this is the cluster's only live broker, and reports
	// whether it has. With several brokers it takes a client to find the controller that the others follow.
	CreateTopicAlone func(ctx context.Context, name string, partitions int32) bool
	// Image returns the broker's copy of the metadata.
	Image func() *metadata.Image
}

// Serve has the broker execute a request, and returns its response, or nil if the connection has ended. Only the
// goroutine that was given it may call it.
type Serve func(kmsg.Request) kmsg.Response

// Request is a client's request. It shares no memory with the broker.
type Request struct {
	Broker   int32
	ClientID string
	Host     string // the client's address without its port
	Body     kmsg.Request
	// TopicID returns the id of a topic as of the request's arrival, or zero.
	TopicID func(name string) [16]byte
}

// Unanswered reports whether a request gets no response.
func Unanswered(req kmsg.Request) bool {
	produce, ok := req.(*kmsg.ProduceRequest)
	return ok && produce.Acks == 0
}

// NameTopics fills in the names of the topics that a request names by id. They are not encoded in such a version.
func NameTopics(req kmsg.Request, name func(id [16]byte) string) {
	walk(reflect.ValueOf(req).Elem(), func(v reflect.Value, _ subject) {
		if id, topic := field(v, "TopicID"), field(v, "Topic"); id.IsValid() && !id.IsZero() && topic.Kind() == reflect.String {
			topic.SetString(name(id.Interface().([16]byte)))
		}
	})
}
