package wire

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestAppendResponseShortensOnlyErrorMessages(t *testing.T) {
	long := "the name " + strings.Repeat("é", 20_000) + " is illegal"
	resp := &kmsg.DeleteTopicsResponse{Version: 6, Topics: []kmsg.DeleteTopicsResponseTopic{
		{Topic: new("a"), ErrorMessage: new("short")},
		{Topic: new("b"), ErrorMessage: &long},
	}}
	b, err := AppendResponse([]byte{}, resp)
	require.NoError(t, err)
	got := &kmsg.DeleteTopicsResponse{Version: 6}
	require.NoError(t, Decode(got, b))
	require.Equal(t, "short", *got.Topics[0].ErrorMessage)
	require.Regexp(t, "^the name é+…é+ is illegal$", *got.Topics[1].ErrorMessage)

	resp.Topics[0].Topic = &long
	_, err = AppendResponse([]byte{}, resp)
	require.ErrorIs(t, err, ErrTooLong)
	require.Regexp(t, `DeleteTopics: the string "the name é+"… has 40020 bytes`, err.Error())
}
