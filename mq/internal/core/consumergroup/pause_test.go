package consumergroup

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

func TestPauseTimesOutOnlyMembersOfOtherProcesses(t *testing.T) {
	for host, want := range map[string]kerr.Code{"cluster-a/host": kerr.None, "/host": kerr.UnknownMemberID} {
		s := quietWorld(t, testTopics{"a": 1})
		join := joining("m", "a")
		join.ClientHost = host
		epoch := s.beat(join).Epoch

		s.m.Paused(testConfig.SessionTimeout)
		s.m.Tick(s.now)
		require.Equal(t, want, s.beat(going("m", epoch)).Code, host)
	}
}
