package topology

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// The gateways share their virtual hosts, exchanges, queues, bindings, consumers and connections through ZooKeeper, as
// JSON with one znode for each. This file defines that data. Gateways of several releases may read it.

// The directories under the gateways' root.
const (
	HostsDir       = "hosts"
	ExchangesDir   = "exchanges"
	QueuesDir      = "queues"
	BindingsDir    = "bindings"
	ConsumersDir   = "consumers"
	GatewaysDir    = "gateways"
	ConnectionsDir = "connections"
	LocksDir       = "locks"
	PasswordsDir   = "passwords"
)

// Format is the highest format of a znode that this release reads.
const Format = 2

// ErrFormat means that a later release has written a znode.
var ErrFormat = errors.New("the znode has a later format")

// Znode is the data of a znode. One of its pointers is set, as the directory says.
type Znode struct {
	Format int `json:"format"`
	// Reads is set in the znode with which a gateway registers, to the highest format that the gateway reads.
	Reads int `json:"reads,omitempty"`

	Host     *Host     `json:"host,omitempty"`
	Exchange *Exchange `json:"exchange,omitempty"`
	Queue    *Queue    `json:"queue,omitempty"`
	Binding  *Binding  `json:"binding,omitempty"`
	Consumer *Consumer `json:"consumer,omitempty"`
	Client   *Client   `json:"client,omitempty"`
}

// needsFormat2 reports whether the znode has something that a gateway of the format 1 would not honour.
func (z Znode) needsFormat2() bool {
	switch {
	case z.Host != nil:
		return len(z.Host.Policies) > 0 || z.Host.QueueType == Quorum
	case z.Exchange != nil:
		return z.Exchange.Type == Delayed || z.Exchange.Type == JMSTopic
	case z.Queue != nil:
		strategy, _ := z.Queue.Arguments.Get("x-dead-letter-strategy")
		return len(z.Queue.Levels) > 0 || strategy.String() == atLeastOnce
	}
	return false
}

// Encode returns the znode's data, in the lowest format that can express it.
func (z Znode) Encode() []byte {
	z.Format = 1
	if z.needsFormat2() {
		z.Format = Format
	}
	data, _ := json.Marshal(z) // no field can fail
	return data
}

// Decode is the inverse of Encode.
func Decode(data []byte) (z Znode, err error) {
	err = json.Unmarshal(data, &z)
	if z.Format > Format {
		return Znode{}, fmt.Errorf("%w: %d", ErrFormat, z.Format)
	} else if err != nil {
		return Znode{}, err
	}
	return z, nil
}

// Arguments is a field table that keeps its types in JSON, as the base64 of its encoding.
type Arguments struct{ amqpfield.Table }

// IsZero reports whether the table is empty.
func (a Arguments) IsZero() bool { return len(a.Table) == 0 }

// ArgumentsBytesMax bounds the arguments of a declaration or a binding, which every gateway keeps.
const ArgumentsBytesMax = 4 << 10

// CheckSize returns an error if a znode cannot hold the arguments.
func (a Arguments) CheckSize() error {
	if size := a.Size(); size > ArgumentsBytesMax {
		return fmt.Errorf("the arguments have %d bytes, want %d at most", size, ArgumentsBytesMax)
	}
	return nil
}

// MarshalJSON implements json.Marshaler.
func (a Arguments) MarshalJSON() ([]byte, error) { return json.Marshal(a.Append(nil)) }

// UnmarshalJSON implements json.Unmarshaler.
func (a *Arguments) UnmarshalJSON(data []byte) (err error) {
	var encoded []byte
	if err := json.Unmarshal(data, &encoded); err != nil {
		return err
	}
	a.Table, _, err = amqpfield.DecodeTable(encoded)
	return err
}

// Exchange is a declared exchange.
type Exchange struct {
	// ID is new with each creation. Bindings refer to it, so they end with their exchange. See Builtin.
	ID          string    `json:"id"`
	VirtualHost string    `json:"vhost"`
	Name        string    `json:"name"`
	Type        string    `json:"type"`
	Durable     bool      `json:"durable,omitempty"`
	AutoDelete  bool      `json:"autoDelete,omitempty"`
	Internal    bool      `json:"internal,omitempty"`
	Arguments   Arguments `json:"arguments,omitzero"`
	// Bound says that an auto-delete exchange has been the source of a binding.
	Bound bool `json:"bound,omitempty"`
	// Principal has declared the exchange, and delegates its right to write the alternate exchange. It is empty for the
	// gateways' own login.
	Principal string `json:"principal,omitempty"`
}

// State is the stage of a queue's life. Clients see only queues that are Ready.
type State string

// The states of a queue.
const (
	Creating State = "creating"
	Ready    State = "ready"
	Deleting State = "deleting"
	// Deleted is a queue without topics, whose share group still has members. A declaration may replace it.
	Deleted State = "deleted"
)

// Queue is a declared queue.
type Queue struct {
	// ID is new with each creation. Bindings and consumers refer to it, so they end with their queue.
	ID          string    `json:"id"`
	VirtualHost string    `json:"vhost"`
	Name        string    `json:"name"`
	Durable     bool      `json:"durable,omitempty"`
	AutoDelete  bool      `json:"autoDelete,omitempty"`
	Arguments   Arguments `json:"arguments,omitzero"`
	State       State     `json:"state"`
	// Topic is also the name of the share group. It is empty for an exclusive queue.
	Topic string `json:"topic,omitempty"`
	// Marked says that each of the queue's topics has the queue's ID in its configuration.
	Marked bool `json:"marked,omitempty"`
	// Levels has the lowest priority of each of the queue's topics. Empty: see Options.Level.
	Levels []int `json:"levels,omitempty"`
	// Gateway and Connection are the ids of an exclusive queue's owner.
	Gateway    string `json:"gateway,omitempty"`
	Connection string `json:"connection,omitempty"`
	// Principal has declared the queue, and its rights apply to the dead letters. Empty: the gateways' own.
	Principal string `json:"principal,omitempty"`
	// Consumed says that the queue has had a consumer since its x-expires last began to count.
	Consumed bool `json:"consumed,omitempty"`
	// Closing is set while a deletion with if-empty counts the messages. Meanwhile gateways confirm no message to the
	// queue.
	Closing bool `json:"closing,omitempty"`
}

// Binding leads from an exchange to a queue or an exchange. It is in effect while its source and its destination exist
// with these ids.
type Binding struct {
	VirtualHost   string    `json:"vhost"`
	Source        string    `json:"source"`
	SourceID      string    `json:"sourceId"`
	Destination   string    `json:"destination"`
	DestinationID string    `json:"destinationId"`
	ToExchange    bool      `json:"toExchange,omitempty"`
	Key           string    `json:"key"`
	Arguments     Arguments `json:"arguments,omitzero"`
	// Principal is the last user who has made the binding, and delegates its right to write the destination. It is
	// empty for the gateways' own login.
	Principal string `json:"principal,omitempty"`
}

// Consumer is a consumer of a queue that is not exclusive.
type Consumer struct {
	QueueID    string `json:"queueId"`
	Connection string `json:"connection"`
	Tag        string `json:"tag"`
	Exclusive  bool   `json:"exclusive,omitempty"`
	// Turn orders a queue's consumers by arrival: a later consumer has a higher one.
	Turn int64 `json:"turn"`
}

// Client describes a connection.
type Client struct {
	ID          string `json:"id"`
	Protocol    string `json:"protocol"`
	Gateway     string `json:"gateway"`
	VirtualHost string `json:"vhost"`
	User        string `json:"user"`
	Address     string `json:"address"`
	// Name is what the client calls the connection.
	Name  string    `json:"name,omitempty"`
	Since time.Time `json:"since"`
}
