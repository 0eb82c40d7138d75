package gateway

import (
	"errors"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// Cure says what an operator can do about an error that a gateway has got from its cluster.
func Cure(err error) string {
	switch {
	case errors.Is(err, mq.ErrTopicAuthorizationFailed), errors.Is(err, mq.ErrGroupAuthorizationFailed),
		errors.Is(err, mq.ErrClusterAuthorizationFailed):
		return "grant the gateway's login, or the client's user, the missing permission with an ACL"
	case errors.Is(err, zk.ErrNoAuth):
		return "give all gateways the same login to ZooKeeper"
	case errors.Is(err, zk.ErrQuotaExceeded):
		return "free space on the ZooKeeper servers' disks, delete znodes, or raise TreeBytesMax"
	case errors.Is(err, mq.ErrKafkaStorageError):
		return "check the free space and the health of the brokers' disks"
	default:
		return "unless the error names a limit or a setting, check that the brokers and ZooKeeper run, and that the gateway reaches them"
	}
}

// cureOfLimit says what an operator can do about a limit. The name of an adjustable limit ends with its Config field.
func cureOfLimit(limit string) string {
	lastWord := limit[strings.LastIndexByte(limit, ' ')+1:]
	switch {
	case strings.HasSuffix(lastWord, "Max"):
		return "raise " + lastWord + " in the gateway's Config"
	case limit == UnreadLimit:
		return "let the client keep reading its connection while it handles messages"
	default:
		return "change the clients so that they stay below the limit"
	}
}
