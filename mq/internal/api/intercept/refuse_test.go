package intercept

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// fill gives every list one entry, and every name and topic id a value.
func fill(v reflect.Value) {
	switch v.Kind() {
	case reflect.Struct:
		for f, value := range v.Fields() {
			if f.IsExported() && f.Name != "Version" && f.Name != "UnknownTags" {
				fill(value)
			}
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case reflect.String:
		v.SetString("x")
	case reflect.Array:
		v.Index(0).SetUint(1)
	}
}

// coded lists the entries of a response that have an error code, as a client decodes it.
func coded(t *testing.T, resp kmsg.Response) (all []string) {
	received := kmsg.Key(resp.Key()).Response()
	received.SetVersion(resp.GetVersion())
	require.NoError(t, wire.Decode(received, resp.AppendTo(nil)))
	walk(reflect.ValueOf(received).Elem(), func(v reflect.Value, sub subject) {
		if code := field(v, "ErrorCode"); code.IsValid() {
			all = append(all, fmt.Sprintf("%s/%s/%d:%d", sub.group, sub.topic, sub.partition, code.Int()))
		}
	})
	return all
}

func TestEveryRequestInEveryVersion(t *testing.T) {
	tried := 0
	for key := range kmsg.Key(kmsg.MaxKey + 1) {
		for version := int16(0); key.Request() != nil && version <= key.Request().MaxVersion(); version++ {
			filled, req := key.Request(), key.Request()
			fill(reflect.ValueOf(filled).Elem())
			filled.SetVersion(version)
			req.SetVersion(version)
			if wire.Decode(req, filled.AppendTo(nil)) != nil { // no broker of ours takes it
				continue
			}
			if produce, ok := req.(*kmsg.ProduceRequest); ok {
				produce.Acks = -1
			}
			resp, err := Refusal{Code: kerr.PolicyViolation}.Refuse(req, func(req kmsg.Request) kmsg.Response {
				require.Contains(t, []kmsg.Key{kmsg.Fetch, kmsg.Metadata, kmsg.DescribeLogDirs}, key, "%s is served", key.Name())
				resp := req.ResponseKind()
				if dirs, ok := resp.(*kmsg.DescribeLogDirsResponse); ok {
					dirs.Dirs = make([]kmsg.DescribeLogDirsResponseDir, 1)
				}
				return resp
			})
			require.NoError(t, err, "%s v%d", key.Name(), version)
			require.True(t, slices.ContainsFunc(coded(t, resp), func(s string) bool { return s[len(s)-3:] == ":44" }), "%s v%d", key.Name(), version)
			tried++
		}
	}
	require.Greater(t, tried, 250)
}

func TestPlacesOfTheCode(t *testing.T) {
	metadata := func(kmsg.Request) kmsg.Response {
		return &kmsg.MetadataResponse{Version: 13, Topics: []kmsg.MetadataResponseTopic{
			{Topic: new("a"), Partitions: []kmsg.MetadataResponseTopicPartition{{Partition: 0}, {Partition: 1}}}, {Topic: new("b")},
		}}
	}
	fetch := &kmsg.FetchRequest{Version: 12, Topics: []kmsg.FetchRequestTopic{{Topic: "a", Partitions: []kmsg.FetchRequestTopicPartition{{Partition: 3}}}}}
	for _, tc := range []struct {
		refusal Refusal
		req     kmsg.Request
		serve   Serve
		want    []string
	}{
		{
			Refusal{Code: 6, Topic: "a", TopicID: [16]byte{1}},
			&kmsg.ProduceRequest{Version: 13, Acks: -1, Topics: []kmsg.ProduceRequestTopic{
				{TopicID: [16]byte{1}, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: 1}}},
				{TopicID: [16]byte{2}, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: 2}}},
			}},
			func(req kmsg.Request) kmsg.Response {
				require.Len(t, req.(*kmsg.ProduceRequest).Topics, 1)
				return &kmsg.ProduceResponse{Version: 13, Topics: []kmsg.ProduceResponseTopic{{TopicID: [16]byte{2}, Partitions: []kmsg.ProduceResponseTopicPartition{{Partition: 2}}}}}
			},
			[]string{"//2:0", "//1:6"},
		},
		{Refusal{Code: 6}, fetch, kmsg.Request.ResponseKind, []string{"//0:0", "/a/3:6"}},
		{Refusal{Code: kerr.FetchSessionIDNotFound}, fetch, nil, []string{"//0:70", "/a/3:70"}},
		{Refusal{Code: 3, Topic: "b"}, &kmsg.MetadataRequest{Version: 13}, metadata, []string{"//0:0", "/a/0:0", "/a/0:0", "/a/1:0", "/b/0:3"}},
		{
			Refusal{Code: 5, Topic: "a", Partitions: []int32{1}},
			&kmsg.MetadataRequest{Version: 13, Topics: []kmsg.MetadataRequestTopic{{Topic: new("a")}}}, metadata,
			[]string{"//0:0", "/a/0:0", "/a/0:0", "/a/1:5", "/b/0:0"},
		},
		{
			Refusal{Code: 15, Group: "g"},
			&kmsg.FindCoordinatorRequest{Version: 4, CoordinatorKeys: []string{"g", "h"}},
			func(req kmsg.Request) kmsg.Response {
				require.Equal(t, []string{"h"}, req.(*kmsg.FindCoordinatorRequest).CoordinatorKeys)
				return &kmsg.FindCoordinatorResponse{Version: 4, Coordinators: []kmsg.FindCoordinatorResponseCoordinator{{Key: "h"}}}
			},
			[]string{"//0:0", "h//0:0", "g//0:15"},
		},
		{
			Refusal{Code: 16, Group: "g"},
			&kmsg.OffsetFetchRequest{Version: 1, Group: "g", Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "a", Partitions: []int32{2}}}}, nil,
			[]string{"//0:0", "/a/2:16"},
		},
	} {
		require.True(t, tc.refusal.Matches(tc.req))
		resp, err := tc.refusal.Refuse(tc.req, tc.serve)
		require.NoError(t, err)
		require.Equal(t, tc.want, coded(t, resp))
	}
	resp, err := Refusal{Code: 6}.Refuse(&kmsg.ProduceRequest{Version: 9, Topics: []kmsg.ProduceRequestTopic{{Partitions: make([]kmsg.ProduceRequestTopicPartition, 1)}}}, nil)
	require.NoError(t, err)
	require.Nil(t, resp, "acks=0 closes the connection")
}
