package mq

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestShareStates(t *testing.T) {
	withSecured(t, 3, SASLConfig{}, func(ctx context.Context, t *testing.T, s *secured) {
		tp := TopicPartition{Topic: "orders"}
		set := func(c *Client, state ShareState) error {
			detailed, err := c.SetShareStates(ctx, "mail", map[TopicPartition]ShareState{tp: state})
			require.Equal(t, err == nil && state.Detailed, detailed)
			return err
		}
		get := func(c *Client) ShareState {
			states, err := c.ShareStates(ctx, "mail")
			require.NoError(t, err)
			return states[tp]
		}
		require.NoError(t, set(s.admin, ShareState{Start: 2}))
		require.Equal(t, ShareState{Start: 2, Detailed: true, Next: 2, Recall: 2}, get(s.admin))

		state := ShareState{Start: 3, Detailed: true, Next: 9, Recall: 1, Unfinished: []ShareRecord{
			{Offset: 3, Deliveries: 2, DueMillis: 77, KeyHash: 1 << 63}, {Offset: 4}, {Offset: 5}, {Offset: 7, GivenUp: 2, DueMillis: 5},
		}}
		require.NoError(t, set(s.admin, state))
		state.Unfinished[3].DueMillis = 0 // a client cannot choose the batch id of a dead letter
		require.Equal(t, state, get(s.admin))
		for _, bad := range []ShareState{
			{Start: 1, Detailed: true, Next: 2},
			{Start: 2, Detailed: true, Next: 2, Recall: 3},
			{Start: 2, Detailed: true, Next: 2, Unfinished: []ShareRecord{{Offset: 2}}},
			{Start: 1, Detailed: true, Next: 2, Unfinished: []ShareRecord{{Offset: 1}, {Offset: 0}}},
			{Start: 1, Detailed: true, Next: 2, Unfinished: []ShareRecord{{Offset: 1, GivenUp: 1}}},
		} {
			require.ErrorIs(t, set(s.admin, bad), ErrInvalidRequest, bad)
		}

		bob := s.as("bob")
		s.allow("bob", ACLRead, ACLGroup, "mail")
		s.allow("bob", ACLDescribe, ACLTopic, "orders")
		require.Equal(t, ShareState{Start: 3}, get(bob), "the hashes of keys take Read")
		require.ErrorIs(t, set(bob, state), ErrTopicAuthorizationFailed)
		s.allow("bob", ACLRead, ACLTopic, "orders")
		require.Equal(t, state, get(bob))
	})
}
