package mq

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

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

// checkNames refuses names that are too long.
func (cfg *ConsumerConfig) checkNames() error {
	err := cmp.Or(transport.CheckString("Group", cfg.Group), transport.CheckString("InstanceID", cfg.InstanceID), transport.CheckString("Rack", cfg.Rack))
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
