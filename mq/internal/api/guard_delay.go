package api

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/delay"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// guardDelayConfig is GuardConfig for the topic of delayed messages, none of which may go before it is due by the broker's clock.
func guardDelayConfig(config map[string]string) Outcome {
	for _, must := range [][2]string{
		{cleanupPolicy, "delete"},
		{"retention.ms", "-1"},
		{"retention.bytes", "-1"},
		{"message.timestamp.type", "LogAppendTime"},
		{"max.message.bytes", strconv.Itoa(2 * delay.MessageBytesMax)},
	} {
		if value, says := config[must[0]]; says && strings.TrimSpace(value) != must[1] {
			return Outcome{Code: kerr.InvalidConfig, Text: fmt.Sprintf("configuration %s of the internal topic %s is %.40q, want %s", must[0], delay.Topic, value, must[1])}
		}
		config[must[0]] = must[1]
	}
	return Outcome{}
}
