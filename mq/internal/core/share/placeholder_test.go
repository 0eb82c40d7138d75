package share

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPlaceholderYieldsToAnyReceiverOfItsTopic(t *testing.T) {
	placeholder, err := ParseReceiverConfig([]byte(`{"topic":"t","orderByKey":true,"placeholder":true}`))
	require.NoError(t, err)
	require.Equal(t, &ReceiverConfig{Topic: "t", Declares: true, Placeholder: true}, placeholder)
	filter := Filter{Subjects: []string{"sms"}}
	worker := &ReceiverConfig{Topic: "t", Filter: filter}

	// remains lets members join in order, of which nil is a plain one, and reports whether the placeholder is listed.
	remains := func(joining ...*ReceiverConfig) bool {
		var s Settings
		var members Membership
		for _, own := range joining {
			if own == nil {
				members.Plain = true
			} else {
				members.ReceiverConfigs = append(members.ReceiverConfigs, own.ID())
			}
			var plain ReceiverConfig
			s.Registry, plain, _ = s.UpdateRegistry(1, own, members)
			s.Filter = plain.Filter
		}
		return HasPlaceholder(map[string]string{KeyReceivers: JSON(s.Registry)})
	}
	require.True(t, remains(placeholder))
	require.True(t, remains(placeholder, &ReceiverConfig{Topic: "other", Filter: filter}))
	require.False(t, remains(placeholder, worker))
	require.False(t, remains(worker, placeholder))
	require.False(t, remains(placeholder, nil))
}
