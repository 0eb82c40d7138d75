package authz

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestRequestsWithoutARuleAreRefused(t *testing.T) {
	for _, a := range []*Access{{key: kmsg.Vote}, {key: kmsg.Produce, version: rules.Get()[kmsg.Produce].upTo + 1}} {
		ok, err := a.Authorize(nil, nil)
		require.False(t, ok)
		require.ErrorContains(t, err, "super users only")
	}
}
