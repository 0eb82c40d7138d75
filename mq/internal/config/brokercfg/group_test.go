//go:build integration

package brokercfg

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/zk"
)

func TestGroupConfigValues(t *testing.T) {
	bounded := Config{Properties: map[string]string{
		"group.consumer.min.session.timeout.ms": "45000", "group.consumer.max.session.timeout.ms": "60000",
		"group.consumer.min.heartbeat.interval.ms": "5000", "group.consumer.max.heartbeat.interval.ms": "15000",
	}}.WithDefaults()
	for _, c := range []struct {
		broker             *Config
		name, value, wrong string
	}{
		{defaults.Get(), consumerSessionTimeout, "1000", ""},
		{defaults.Get(), consumerHeartbeatInterval, "10", ""},
		{&bounded, consumerSessionTimeout, "60000", ""},
		{&bounded, consumerSessionTimeout, "44999", "from 45000 to 60000"},
		{&bounded, consumerSessionTimeout, "60001", "from 45000 to 60000"},
		{&bounded, consumerHeartbeatInterval, "4999", "from 5000 to 15000"},
		{&bounded, consumerHeartbeatInterval, "15001", "from 5000 to 15000"},
		{defaults.Get(), "consumer.assignment.interval.ms", "15001", "from 0 to 15000"},
		{defaults.Get(), "consumer.assignor.offload.enable", "no", "true or false"},
		{defaults.Get(), "streams.acceptable.recovery.lag", "3000000000", ""},
		{defaults.Get(), "streams.num.standby.replicas", "3000000000", "0 or more"},
		{defaults.Get(), "streams.session.timeout.ms", "0", "1 or more"},
		{defaults.Get(), "streams.assignor.name", strings.Repeat("x", 1001), "bytes at most"},
	} {
		err := c.broker.CheckGroup(map[string]string{c.name: c.value})
		if c.wrong == "" {
			require.NoError(t, err, "%s=%s", c.name, c.value)
		} else {
			require.ErrorContains(t, err, c.wrong, "%s=%s", c.name, c.value)
			require.ErrorContains(t, err, c.name)
		}
	}
	for _, v := range defaults.Get().GroupWith(nil).Describe() {
		require.NoError(t, defaults.Get().CheckGroup(map[string]string{v.Name: v.Value}), "every described default is a valid value")
	}

	older := map[string]string{consumerSessionTimeout: "90000", consumerHeartbeatInterval: "500"}
	require.Equal(t, consumergroup.Settings{SessionTimeout: 60_000, HeartbeatInterval: 5000}, bounded.GroupWith(older).ConsumerSettings())
}

// One bound that lies beyond the default of the other leaves a range.
func TestOneConsumerBound(t *testing.T) {
	limits := func(key, value string) [2]int64 {
		c := Config{Properties: map[string]string{key: value}}.WithDefaults()
		return [2]int64{c.ConsumerLimits().SessionTimeoutMin, c.ConsumerLimits().SessionTimeoutMax}
	}
	require.Equal(t, [2]int64{500, 500}, limits("group.consumer.max.session.timeout.ms", "500"))
	require.Equal(t, [2]int64{2_000_000, 2_000_000}, limits("group.consumer.min.session.timeout.ms", "2000000"))
}

func TestConsumerBoundsHoldForTheBroker(t *testing.T) {
	violations := func(c Config) error {
		c.Zookeeper = zk.ClientConfig{Servers: []string{"zk"}}
		return errors.Join(c.Violations()...)
	}
	for key, value := range map[string]string{
		"group.consumer.min.session.timeout.ms": "45001", "group.consumer.max.session.timeout.ms": "44999",
		"group.consumer.min.heartbeat.interval.ms": "5001", "group.consumer.max.heartbeat.interval.ms": "4999",
	} {
		require.ErrorContains(t, violations(Config{Properties: map[string]string{key: value}}), key)
	}
	require.NoError(t, violations(Config{GroupMaxSessionTimeout: time.Second}), "the bounds of classic groups do not count")
}

// The manual lists exactly the group configs that have no effect.
func TestStoredGroupConfigsAreListed(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/settings.md")
	require.NoError(t, err)
	_, list, _ := strings.Cut(string(page), "## Settings of groups")
	list, _, _ = strings.Cut(list, "## ")
	for _, k := range groupKeys.Get() {
		name := k.name
		if strings.HasPrefix(name, "streams.") {
			name = "streams.*"
		}
		require.Equal(t, strings.Contains(k.doc, "stored"), strings.Contains(list, "`"+name+"`"), k.name)
	}
}

// Clients compare the described value with "true".
func TestGroupBooleansAreDescribedInLowerCase(t *testing.T) {
	described := map[string]string{}
	for _, v := range defaults.Get().GroupWith(map[string]string{"queue.paused": " TRUE"}).Describe() {
		described[v.Name] = v.Value
	}
	require.Equal(t, "true", described["queue.paused"])
}
