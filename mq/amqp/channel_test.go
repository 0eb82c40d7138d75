package amqp_test

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestMessageKeepsItsPropertiesAndBody(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		publisher, consumer := s.connect(), s.raw()
		consumer.FrameMax = frame.SizeMin
		require.Nil(s, consumer.Open(guest(), "/"))
		consumer.OpenChannel(7)
		publisher.Declare("q")
		consumer.Consume("q")
		properties := (&amqpfield.Properties{
			ContentType: "text/plain", DeliveryMode: 2, Timestamp: 5, Zero: amqpfield.HasPriority | amqpfield.HasType,
			Headers: amqpfield.Table{{Name: "z", Value: amqpfield.Int32(1)}, {Name: "a", Value: amqpfield.Array(amqpfield.Bool(true))}},
		}).Append(nil)
		for i, size := range []int{0, 1, frame.SizeMin - frame.Overhead, frame.SizeMin, 1_200_000} {
			body := strings.Repeat("0123456", size/7+1)[:size]
			publisher.SendMessage(&frame.Publish{Key: "q"}, properties, body)
			got := consumer.Next()
			require.Equal(s, &frame.Deliver{Consumer: "q", Tag: uint64(i + 1), Key: "q"}, got.Method)
			require.Equal(s, properties, got.Properties)
			require.True(s, got.Channel == 7 && got.Body == body, "size %d", size)
		}
	})
}

// Each method reaches the model with its arguments, and gets its response.
func TestMethods(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		c := s.connect()
		red := amqpfield.Table{{Name: "colour", Value: amqpfield.String("red")}}
		get := func(want *frame.GetOK, body string) {
			s.Helper()
			c.Send(&frame.Get{Queue: "q"})
			got := c.Next()
			require.Equal(s, want, got.Method)
			require.Equal(s, body, got.Body)
		}
		c.Do(&frame.ExchangeDeclare{Exchange: "front", Type: "direct"}, frame.ExchangeDeclareOK)
		c.Send(&frame.ExchangeDeclare{Exchange: "back", Type: "headers", Internal: true, NoWait: true})
		c.Send(&frame.QueueDeclare{Queue: "q", Durable: true, NoWait: true})
		c.Do(&frame.ExchangeBind{Source: "front", Destination: "back", Key: "k"}, frame.ExchangeBindOK)
		c.Do(&frame.QueueBind{Queue: "q", Exchange: "back", Arguments: red.Append(nil)}, frame.QueueBindOK)
		publish, isRed := &frame.Publish{Exchange: "front", Key: "k", Mandatory: true}, (&amqpfield.Properties{Headers: red}).Append(nil)
		expectReturn := func(properties []byte) {
			s.Helper()
			c.SendMessage(publish, properties, "lost")
			got := c.Next()
			require.Equal(s, &frame.Return{Code: 312, Text: "NO_ROUTE", Exchange: "front", Key: "k"}, got.Method)
			require.Equal(s, "lost", got.Body)
		}
		expectReturn(nil)
		for _, body := range []string{"a", "b", "c"} {
			c.SendMessage(publish, isRed, body)
		}
		get(&frame.GetOK{Tag: 1, Exchange: "front", Key: "k", Messages: 2}, "a")
		c.Send(&frame.Reject{Tag: 1, Requeue: true})
		get(&frame.GetOK{Tag: 2, Redelivered: true, Exchange: "front", Key: "k", Messages: 2}, "a")
		c.Do(&frame.Recover{Requeue: true}, frame.RecoverOK)
		get(&frame.GetOK{Tag: 3, Redelivered: true, Exchange: "front", Key: "k", Messages: 2}, "a")
		c.Send(&frame.Nack{Tag: 3, Multiple: true})
		require.EqualValues(s, 2, testamqp.Call[*frame.QueuePurgeOK](c, &frame.QueuePurge{Queue: "q"}).Messages)
		testamqp.Call[*frame.GetEmpty](c, &frame.Get{Queue: "q"})

		c.Do(frame.TxSelect, frame.TxSelectOK)
		c.SendMessage(publish, isRed, "undone")
		c.Do(frame.TxRollback, frame.TxRollbackOK)
		c.SendMessage(publish, isRed, "done")
		c.Do(frame.TxCommit, frame.TxCommitOK)
		require.Equal(s, 1, c.Declare("q"))

		c.OpenChannel(2)
		c.Do(&frame.Qos{PrefetchCount: 1}, frame.QosOK)
		require.True(s, testamqp.Call[*frame.FlowOK](c, &frame.Flow{Active: true}).Active)
		tag := testamqp.Call[*frame.ConsumeOK](c, &frame.Consume{Queue: "q"}).Consumer
		require.Equal(s, "done", c.Receive())
		require.Equal(s, tag, testamqp.Call[*frame.CancelOK](c, &frame.Cancel{Consumer: tag}).Consumer)
		c.Do(&frame.QueueUnbind{Queue: "q", Exchange: "back", Arguments: red.Append(nil)}, frame.QueueUnbindOK)
		expectReturn(isRed)
		c.Do(&frame.ExchangeUnbind{Source: "front", Destination: "back", Key: "k"}, frame.ExchangeUnbindOK)
		c.Do(&frame.ExchangeDelete{Exchange: "front", IfUnused: true}, frame.ExchangeDeleteOK)

		c.Consume("q")
		testamqp.Call[*frame.QueueDeleteOK](s.connect(), &frame.QueueDelete{Queue: "q"})
		require.Equal(s, &frame.Cancel{Consumer: "q", NoWait: true}, c.Next().Method)

		// The channel that deletes gets the response first.
		c.Declare("q")
		c.Consume("q")
		testamqp.Call[*frame.QueueDeleteOK](c, &frame.QueueDelete{Queue: "q"})
		require.Equal(s, &frame.Cancel{Consumer: "q", NoWait: true}, c.Next().Method)
		c.Close()
	})
}

func TestProtocolErrorsCloseTheConnection(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		publish := method(1, &frame.Publish{})
		deep := amqpfield.Array()
		for range amqpfield.DepthMax {
			deep = amqpfield.Array(deep)
		}
		violations := 0
		for _, c := range []struct {
			input []byte
			code  int
			text  string
		}{
			{[]byte("\x08\x00\x00\x00\x00\x00\x00\x00"), 501, "FRAME_ERROR - type 8, all octets = <<>>: {invalid_frame_end_marker,0}"},
			{[]byte("\x03\x00\x01\x7f\xff\xff\xff"), 501, "{frame_too_large,2147483647,131064}"},
			{wire(payload(9, 1, "")), 501, "unknown_frame"},
			{wire(payload(frame.TypeMethod, 1, "\x00\x3c\x00\x50")), 501, "cannot decode the arguments of basic.ack"},
			{wire(method(1, &frame.Get{Queue: "\xff"})), 501, "Malformed UTF-8"},
			{wire(method(1, &frame.QueueDeclare{Arguments: amqpfield.Table{{Value: deep}}.Append(nil)})), 501, "nested more than 32 deep"},
			{wire(publish, payload(frame.TypeHeader, 1, "\x00\x3c"+strings.Repeat("\x00", 10)+"\x80\x00")), 501, "cannot decode the properties"},
			{wire(publish, header(1, 1), payload(frame.TypeBody, 1, "ab")), 501, "more than the 1 bytes"},
			{wire(method(1, frame.TxCommitOK)), 503, "COMMAND_INVALID - unimplemented method"},
			{wire(method(1, &frame.Close{})), 503, "unimplemented method"},
			{wire(method(0, &frame.ChannelOpen{})), 504, "CHANNEL_ERROR - unexpected method in connection state running"},
			{wire(method(1, &frame.ChannelOpen{})), 504, "second 'channel.open' seen"},
			{wire(method(2, &frame.Qos{})), 504, "expected 'channel.open'"},
			{wire(payload(frame.TypeHeartbeat, 1, "")), 505, "UNEXPECTED_FRAME - type 8"},
			{wire(header(0, 0)), 505, "type 2"},
			{wire(header(1, 0)), 505, "expected method frame"},
			{wire(publish, publish), 505, "expected content header for class 60, got non content header"},
			{wire(publish, payload(frame.TypeHeader, 1, "\x00\x32"+strings.Repeat("\x00", 12))), 505, "got one for class 50"},
			{wire(publish, header(1, 1), publish), 505, "expected content body"},
			{wire(method(1, &frame.Publish{Immediate: true}), header(1, 0)), 540, "NOT_IMPLEMENTED - immediate=true"},
			{wire(method(1, &frame.Qos{PrefetchSize: 1})), 540, "prefetch_size!=0 (1)"},
			{wire(method(1, &frame.Flow{})), 540, "active=false"},
		} {
			client := s.connect()
			client.Write(c.input)
			s.expectClose(client, c.code, c.text)
			if c.code != 540 {
				violations++
			}
		}
		require.Equal(s, violations, s.metric("protocol_errors_total"))
	})
}

func TestChannelErrorSparesTheConnection(t *testing.T) {
	withStage(t, amqp.Config{MessageBytesMax: 2000}, func(s *stage) {
		c := s.connect()
		c.Declare("q")
		c.Write(append(publication("q", strings.Repeat("x", 2001)), publication("q", "sent before the client knew")...))
		require.Equal(s, &frame.ChannelClose{
			Code: 406, Text: "PRECONDITION_FAILED - message size 2001 is larger than configured max size 2000", Method: frame.IDOf(&frame.Publish{}),
		}, c.Next().Method)
		c.Send(frame.ChannelCloseOK)

		c.OpenChannel(1)
		long := strings.Repeat("é", 127)
		c.Send(&frame.Get{Queue: long}, &frame.ChannelClose{Code: 200}) // the two closes cross
		refusal := testamqp.Expect[*frame.ChannelClose](c)
		require.EqualValues(s, 404, refusal.Code)
		require.Equal(s, frame.IDOf(&frame.Get{}), refusal.Method)
		require.Equal(s, frame.ChannelCloseOK, c.Next().Method)
		c.Send(frame.ChannelCloseOK)

		c.OpenChannel(1)
		c.Publish("", "q", strings.Repeat("x", 2000))
		require.Equal(s, 1, c.Declare("q"))
		require.Equal(s, 1, s.metric("channels"))
	})
}

func TestChannelsInterleaveTheirContent(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		c := s.connect()
		c.Declare("q")
		c.OpenChannel(2)
		c.Consume("q")
		publish := &frame.Publish{Key: "q"}
		c.Write(wire(method(1, publish), method(2, publish), header(2, 2), header(1, 2), payload(frame.TypeBody, 1, "a"),
			payload(frame.TypeHeartbeat, 0, ""), payload(frame.TypeBody, 2, "c"), payload(frame.TypeBody, 2, ""),
			payload(frame.TypeBody, 2, "d"), payload(frame.TypeBody, 1, "b")))
		require.ElementsMatch(s, []string{"ab", "cd"}, []string{c.Receive(), c.Receive()})
	})
}

func TestIncompleteMessagesAreBounded(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		c, channel := s.connect(), uint16(1)
		begin := func(n int, body string) {
			for range n {
				channel++
				c.OpenChannel(channel)
				c.Write(wire(method(channel, &frame.Publish{}), header(channel, 6<<20), payload(frame.TypeBody, channel, body)))
			}
		}
		begin(100, "x") // what is only announced takes nothing
		begin(64, strings.Repeat("x", 128<<10))
		s.expectClose(c, 506, "incomplete messages")
	})
}

func TestIncompleteMessagesOfAllConnectionsAreBounded(t *testing.T) {
	withStage(t, amqp.Config{MemoryBytesMax: 4 << 20, MessageBytesMax: 500 << 10, Logger: slog.New(slog.DiscardHandler)}, func(s *stage) {
		begin := func(c *testamqp.Client) *testamqp.Client {
			c.Write(wire(method(1, &frame.Publish{}), header(1, 500<<10), payload(frame.TypeBody, 1, strings.Repeat("x", 64<<10))))
			synctest.Wait()
			return c
		}
		small, refused, waiting := s.connect(), s.connect(), s.connect()
		small.Declare("q")
		first := begin(s.connect())
		for range 5 {
			begin(s.connect())
		}
		s.expectClose(begin(refused), 506, "no memory is left")
		small.Publish("", "q", strings.Repeat("x", 60<<10))
		require.Equal(s, 1, small.Declare("q"))

		first.Write(wire(method(1, &frame.Publish{})))
		s.expectClose(first, 505, "expected content body")
		begin(waiting)
		time.Sleep(10 * time.Second)
		require.Len(s, s.Clients(), 7)
	})
}

func TestConfirmsPrecedeTheClose(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		for response, request := range map[frame.ID]part{
			frame.ChannelCloseOK: method(1, &frame.ChannelClose{}),
			frame.CloseOK:        method(0, &frame.Close{}),
		} {
			c, queue := s.connect(), response.String()
			c.Declare(queue)
			c.Do(&frame.ConfirmSelect{}, frame.ConfirmSelectOK)
			held := s.holdPublications(queue)
			c.Write(append(bytes.Repeat(publication(queue, "x"), 500), wire(request)...))
			held.Wait(1)
			synctest.Wait()
			held.Remove()
			s.expectConfirms(c, 500)
			require.Equal(s, response, c.Next().Method)
			require.Equal(s, 500, s.connect().Declare(queue))
		}
	})
}

// A client sends a good conversation with some bytes changed. Whatever the gateway makes of it, it forgets that client.
func TestDamagedConversations(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		arguments := amqpfield.Table{{Name: "x-message-ttl", Value: amqpfield.Int32(1000)}}.Append(nil)
		good := bytes.Join([][]byte{
			wire(method(1, &frame.ConfirmSelect{}), method(1, &frame.QueueDeclare{Exclusive: true, Arguments: arguments}),
				method(1, &frame.QueueBind{Exchange: "amq.topic", Key: "#"}), method(1, &frame.Qos{PrefetchCount: 1}),
				method(1, &frame.Publish{Exchange: "amq.topic", Mandatory: true}), header(1, 0), method(1, &frame.Get{}),
				method(1, &frame.Nack{Tag: 1, Requeue: true}), method(1, &frame.Consume{Consumer: "c"})),
			publication("nowhere", "body"),
			wire(method(1, &frame.Ack{Multiple: true}), method(1, &frame.ChannelClose{}), method(0, &frame.Close{})),
		}, nil)
		for seed := range uint64(50) {
			rng, input := rand.New(rand.NewPCG(seed, 0)), bytes.Clone(good)
			for range rng.IntN(3) {
				input[rng.IntN(len(input))] ^= 1 << rng.IntN(8)
			}
			c := s.raw()
			c.Heartbeat = 1
			require.Nil(s, c.Open(guest(), "/"))
			c.OpenChannel(1)
			c.Write(input)
			_, err := io.Copy(io.Discard, c.Conn)
			require.NoError(s, err, "seed %d", seed)
			require.Equal(s, "0 []", fmt.Sprint(s.metric("channels"), s.Clients()), "seed %d", seed)
		}
	})
}

func TestPublicationsThatFail(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		c := s.connect()
		c.Declare("q")
		c.Publish("", "q", "kept")
		s.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "amqp.q", Err: mq.ErrInvalidRecord})
		c.Write(publication("q", "refused"))
		require.Equal(s, &frame.Nack{Tag: 2}, c.Next().Method)

		// The brokers' refusal comes while the client is silent, and the channel gives its message back unasked.
		testamqp.Call[*frame.GetOK](c, &frame.Get{Queue: "q"})
		s.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "amqp.q", Err: mq.ErrTopicAuthorizationFailed})
		c.Write(publication("q", "forbidden"))
		require.EqualValues(s, 403, testamqp.Expect[*frame.ChannelClose](c).Code)
		c.OpenChannel(2)
		require.Equal(s, 1, c.Declare("q"))
	})
}
