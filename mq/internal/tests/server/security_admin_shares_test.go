//go:build integration

package server_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestShareStates(t *testing.T) {
	harness.WithSecured(t, 3, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		tp := mq.TopicPartition{Topic: "orders"}
		set := func(c *mq.Client, state mq.ShareState) error {
			detailed, err := c.SetShareStates(ctx, "mail", map[mq.TopicPartition]mq.ShareState{tp: state})
			require.Equal(t, err == nil && state.Detailed, detailed)
			return err
		}
		get := func(c *mq.Client) mq.ShareState {
			states, err := c.ShareStates(ctx, "mail")
			require.NoError(t, err)
			return states[tp]
		}
		require.NoError(t, set(s.Admin, mq.ShareState{Start: 2}))
		require.Equal(t, mq.ShareState{Start: 2, Detailed: true, Next: 2, Recall: 2}, get(s.Admin))

		state := mq.ShareState{Start: 3, Detailed: true, Next: 9, Recall: 1, Unfinished: []mq.ShareRecord{
			{Offset: 3, Deliveries: 2, DueMillis: 77, KeyHash: 1 << 63}, {Offset: 4}, {Offset: 5}, {Offset: 7, GivenUp: 2, DueMillis: 5},
		}}
		require.NoError(t, set(s.Admin, state))
		state.Unfinished[3].DueMillis = 0 // a client cannot choose the batch id of a dead letter
		require.Equal(t, state, get(s.Admin))
		for _, bad := range []mq.ShareState{
			{Start: 1, Detailed: true, Next: 2},
			{Start: 2, Detailed: true, Next: 2, Recall: 3},
			{Start: 2, Detailed: true, Next: 2, Unfinished: []mq.ShareRecord{{Offset: 2}}},
			{Start: 1, Detailed: true, Next: 2, Unfinished: []mq.ShareRecord{{Offset: 1}, {Offset: 0}}},
			{Start: 1, Detailed: true, Next: 2, Unfinished: []mq.ShareRecord{{Offset: 1, GivenUp: 1}}},
		} {
			require.ErrorIs(t, set(s.Admin, bad), mq.ErrInvalidRequest, bad)
		}

		bob := s.As("bob")
		s.Allow("bob", mq.ACLRead, mq.ACLGroup, "mail")
		s.Allow("bob", mq.ACLDescribe, mq.ACLTopic, "orders")
		require.Equal(t, mq.ShareState{Start: 3}, get(bob), "the hashes of keys take Read")
		require.ErrorIs(t, set(bob, state), mq.ErrTopicAuthorizationFailed)
		s.Allow("bob", mq.ACLRead, mq.ACLTopic, "orders")
		require.Equal(t, state, get(bob))
	})
}
