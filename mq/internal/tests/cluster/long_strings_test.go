//go:build integration

package cluster

import (
	"context"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// fillRequest gives each list of a request one element, and returns the request's strings. They name the topic "t",
// and one of its settings.
func fillRequest(field string, v reflect.Value) (texts []reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		v.SetString("t")
		if field == "Name" {
			v.SetString("cleanup.policy")
		}
		return []reflect.Value{v}
	case reflect.Int8:
		if field == "ResourceType" {
			v.SetInt(int64(kmsg.ConfigResourceTypeTopic))
		}
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return fillRequest(field, v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		return fillRequest(field, v.Index(0))
	case reflect.Struct:
		for i := range v.NumField() {
			texts = append(texts, fillRequest(v.Type().Field(i).Name, v.Field(i))...)
		}
	}
	return texts
}

// A request with the longest string that the protocol allows gets a response, though an error message may quote it.
func TestLongestStrings(t *testing.T) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 2, Servers: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 1, nil)
		r.coordinator("t")
		sent := 0
		for _, api := range r.do(1, kmsg.NewPtrApiVersionsRequest()).(*kmsg.ApiVersionsResponse).ApiKeys {
			req := kmsg.RequestForKey(api.ApiKey)
			if req == nil || req.Key() == int16(kmsg.SASLHandshake) { // a failed handshake ends the connection
				continue
			}
			texts := fillRequest("", reflect.ValueOf(req).Elem())
			if produce, ok := req.(*kmsg.ProduceRequest); ok {
				produce.Acks = 1
			}
			for i, text := range texts {
				short := text.String()
				text.SetString(strings.Repeat("n", math.MaxInt16))
				for _, version := range []int16{api.MinVersion, api.MaxVersion} {
					req.SetVersion(version)
					for _, id := range c.IDs() { // one of them forwards to the controller
						_, err := r.try(id, req)
						assert.NoError(t, err, "%T, version %d, string %d", req, version, i)
						sent++
					}
				}
				text.SetString(short)
			}
		}
		require.Greater(t, sent, 500)

		tooLong := creating(strings.Repeat("n", math.MaxInt16+1), 1)
		_, err := r.try(1, tooLong)
		require.ErrorIs(t, err, wire.ErrTooLong)
		_, err = backend.Seal(backend.OnBehalf{Request: tooLong})
		require.ErrorContains(t, err, "has 32768 bytes")
	})
}
