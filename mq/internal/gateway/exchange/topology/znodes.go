package topology

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// The directories under the gateways' root.
const (
	ExchangesDir   = "exchanges"
	QueuesDir      = "queues"
	BindingsDir    = "bindings"
	ConsumersDir   = "consumers"
	GatewaysDir    = "gateways"
	ConnectionsDir = "connections"
	LocksDir       = "locks"
	PasswordsDir   = "passwords"
)

// Format is the format of the znodes that this release writes, and the highest that it reads.
const Format = 1

// ErrFormat means that a later release has written a znode.
var ErrFormat = errors.New("the znode has a later format")

// Znode is the data of a znode. One of its pointers is set, as the directory says.
type Znode struct {
	Format   int       `json:"format"`
	Exchange *Exchange `json:"exchange,omitempty"`
	Queue    *Queue    `json:"queue,omitempty"`
	Binding  *Binding  `json:"binding,omitempty"`
	Consumer *Consumer `json:"consumer,omitempty"`
	Client   *Client   `json:"client,omitempty"`
}

// Encode returns the znode's data, in the present Format.
func (z Znode) Encode() []byte {
	z.Format = Format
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

// MarshalJSON implements json.Marshaler.
func (a Arguments) MarshalJSON() ([]byte, error) { return json.Marshal(a.Append(nil)) }

// UnmarshalJSON implements json.Unmarshaler.
func (a *Arguments) UnmarshalJSON(data []byte) (err error) {
	var encoded []byte
	if err = json.Unmarshal(data, &encoded); err == nil {
		a.Table, _, err = amqpfield.DecodeTable(encoded)
	}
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
	// Principal has declared the exchange, and lends its right to write the alternate one. Empty: the gateways' own.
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
	// Gateway and Connection are the ids of an exclusive queue's owner.
	Gateway    string `json:"gateway,omitempty"`
	Connection string `json:"connection,omitempty"`
	// Principal has declared the queue, and its rights apply to the dead letters. Empty: the gateways' own.
	Principal string `json:"principal,omitempty"`
	// Consumed says that the queue has had a consumer since its x-expires last began to count.
	Consumed bool `json:"consumed,omitempty"`
	// Closing says that a deletion with if-empty counts the messages. Meanwhile gateways confirm none.
	Closing bool `json:"closing,omitempty"`
}

// Binding leads from an exchange to a queue or an exchange. It counts while both ids exist.
type Binding struct {
	VirtualHost   string    `json:"vhost"`
	Source        string    `json:"source"`
	SourceID      string    `json:"sourceId"`
	Destination   string    `json:"destination"`
	DestinationID string    `json:"destinationId"`
	ToExchange    bool      `json:"toExchange,omitempty"`
	Key           string    `json:"key"`
	Arguments     Arguments `json:"arguments,omitzero"`
	// Principal has last made the binding, and lends its right to write the destination. Empty: the gateways' own.
	Principal string `json:"principal,omitempty"`
}

// Consumer is a consumer of a queue that is not exclusive.
type Consumer struct {
	QueueID    string `json:"queueId"`
	Connection string `json:"connection"`
	Tag        string `json:"tag"`
	Exclusive  bool   `json:"exclusive,omitempty"`
	// Turn is higher than that of the queue's earlier consumers.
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
