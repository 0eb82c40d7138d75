package mq

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"reflect"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// otherRequestBytesMax is what this package's brokers take of any request but Produce. Apache's take more, so the client tries.
const otherRequestBytesMax = 4 << 20

var (
	errBrokerFull      = errors.New("the broker has all the connections that max.connections or max.connections.per.ip allows")
	errRequestTooLarge = errors.New("vivarium's brokers take requests of 4 MiB at most, Apache's of socket.request.max.bytes")
	errNameTooLong     = errors.New("a string of the protocol has 32767 bytes at most")
)

// blameSize explains a connection that the broker ended on a large request: hanging up is how brokers refuse one, and they would do it again.
func blameSize(err error, req kmsg.Request, size int) error {
	if err == nil || size <= otherRequestBytesMax || req.Key() == int16(kmsg.Produce) || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
		return err
	}
	return fmt.Errorf("%s of %d bytes: %w: %w", kmsg.NameForKey(req.Key()), size, errRequestTooLarge, err)
}

// topicNameMax is the length of the longest topic name that any broker takes.
const topicNameMax = 249

// checkTopicNames refuses a name that is too long for a topic. A broker would only say that it has no such topic yet.
func checkTopicNames(names ...string) error {
	for _, name := range names {
		if len(name) > topicNameMax {
			return fmt.Errorf("topic name %.40q… has %d bytes, want %d at most: %w", name, len(name), topicNameMax, ErrInvalidTopicException)
		}
	}
	return nil
}

// checkName refuses a name that no request can carry. what says whose it is.
func checkName(what, name string) error {
	if len(name) > math.MaxInt16 {
		return fmt.Errorf("%s %.40q… has %d bytes: %w", what, name, len(name), errNameTooLong)
	}
	return nil
}

// checkNames refuses names that are too long.
func (cfg *ConsumerConfig) checkNames() error {
	err := cmp.Or(checkName("Group", cfg.Group), checkName("InstanceID", cfg.InstanceID), checkName("Rack", cfg.Rack))
	if err != nil {
		return fmt.Errorf("mq: ConsumerConfig.%w", err)
	}
	err = checkTopicNames(cfg.Topics...)
	for tp := range cfg.Partitions {
		err = cmp.Or(err, checkTopicNames(tp.Topic))
	}
	if err != nil {
		return fmt.Errorf("mq: ConsumerConfig: %w", err)
	}
	return nil
}

// checkStrings refuses a request of size encoded bytes that has a string too long for the protocol: a broker would hang up on each attempt. The
// names in a Fetch request were checked when its consumer was made.
func checkStrings(req kmsg.Request, size int) error {
	if size <= math.MaxInt16 || req.Key() == int16(kmsg.Fetch) {
		return nil
	}
	return checkName("mq: "+kmsg.NameForKey(req.Key())+": the string", overlongString(reflect.ValueOf(req)))
}

// overlongString returns the first string within v that is too long for the protocol, "" if there is none.
func overlongString(v reflect.Value) (s string) {
	switch v.Kind() {
	case reflect.String:
		if v.Len() > math.MaxInt16 {
			return v.String()
		}
	case reflect.Pointer:
		return overlongString(v.Elem())
	case reflect.Struct:
		for i := 0; i < v.NumField() && s == ""; i++ {
			s = overlongString(v.Field(i))
		}
	case reflect.Slice:
		for i := 0; i < v.Len() && s == "" && v.Type().Elem().Kind() != reflect.Uint8; i++ {
			s = overlongString(v.Index(i))
		}
	}
	return s
}

// nameCoordinatorLimit adds to a coordinator's refusal the limit that it stands for: these responses have no field for a message.
func nameCoordinatorLimit(err error, id string, transactional bool) error {
	switch {
	case transactional && errors.Is(err, ErrPolicyViolation):
		return fmt.Errorf("%w: the coordinator has all the ids that max.transactional.ids allows", err)
	case errors.Is(err, ErrPolicyViolation):
		return fmt.Errorf("%w: the coordinator has all the groups that max.groups allows", err)
	case len(id) > coordinatedIDMax && (errors.Is(err, ErrInvalidGroupID) || errors.Is(err, ErrInvalidRequest)):
		return fmt.Errorf("%w: the id has %d bytes, and vivarium's brokers take %d at most", err, len(id), coordinatedIDMax)
	}
	return err
}

// coordinatedIDMax is what this package's brokers take of a group id or a transactional id, in bytes. Apache's take more, so the client tries.
const coordinatedIDMax = 1024
