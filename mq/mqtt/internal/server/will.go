package server

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// A will is the message that MQTT publishes for a client whose connection ends without a normal DISCONNECT. It is
// stored in the session, so that any gateway can send it. Before each of its records is written, the session is saved
// with that record's producer id and sequence number (once.go). So a gateway that takes over writes no record twice.
//
// That pair is a sequence id. Will.SequenceID is the one of the record being written, and Will.Written counts the
// finished records. The lock that the functions take is the right to change the session.

// usualWillBytes is the size up to which a will is accepted even while stored sessions are at their size limit.
const usualWillBytes = 2 << 10

// checkWill returns the stored form of a will, or refuses one that could not be sent.
func (c *conn) checkWill(w *packet.Will) (*session.Will, error) {
	if w == nil {
		return nil, nil
	}
	will := willOf(w, c.info)
	r, retain, err := c.b.willRecord(will, c.info.ID)
	if err != nil {
		return nil, err
	}

	// The topics allow recordExtraBytes beyond the largest packet. A will's record may use half of that margin.
	if recordSize(r) > c.b.packetBytesMax+recordExtraBytes/2 {
		return nil, refusal(packet.PacketTooLarge, "the will is too large for its topic")
	}
	if retain {
		if err := c.b.retained.checkSpace(r, c.info.User, checkOnly); err != nil {
			return nil, err
		}
	}
	if will.Size() > usualWillBytes {
		return will, c.checkStoredBytes()
	}
	return will, nil
}

// willOf returns the stored form of a will: an encoded PUBLISH packet. Its packet id is a placeholder, and the delay is
// kept beside it, since PUBLISH has no such property.
func willOf(w *packet.Will, info ClientInfo) *session.Will {
	p := packet.Publish{Topic: w.Topic, Payload: w.Payload, ID: 1, QoS: w.QoS, Retain: w.Retain, Properties: w.Properties}
	p.Properties.WillDelay = 0
	client, _ := json.Marshal(info) // fails only beyond the year 9999
	return &session.Will{Packet: packet.Append(nil, packet.V5, &p), Delay: w.Properties.WillDelay, Client: client}
}

// willRecord returns the record of a stored will.
func (b *backend) willRecord(will *session.Will, clientID string) (_ *mq.Record, retain bool, _ error) {
	read, err := (&packet.Reader{Source: bytes.NewReader(will.Packet), Version: packet.V5}).Read()
	p, ok := read.(*packet.Publish)
	if err != nil || !ok {
		return nil, false, errors.Join(errors.New("the stored will is not a PUBLISH packet"), err)
	}
	return new(recordOf(b.g.route(p.Topic), p, []byte(clientID), &b.dates)), p.Retain, nil
}

// maySend reports whether the current rules allow a will. A partly written will is always allowed to finish.
func (b *backend) maySend(will *session.Will, topic string) bool {
	if will.SequenceID != nil || will.Written > 0 {
		return true
	}
	var client ClientInfo
	if json.Unmarshal(will.Client, &client) != nil { // an earlier release has stored the will
		return !isSystemTopic(topic)
	}
	return b.cfg.allows(&client, Publish, topic)
}

// sendWill writes a will once, if it is still allowed. It drops a will that can never be written, because that will
// would otherwise keep its client from connecting.
func (b *backend) sendWill(ctx context.Context, l *lock, state *session.State) error {
	giveUp := func(err error) error {
		b.log.Error("the MQTT gateway drops a will that it cannot send", "client", state.ClientID, "err", err)
		return nil
	}

	r, retain, err := b.willRecord(state.Will, state.ClientID)
	if err != nil {
		return giveUp(err)
	}
	if !b.maySend(state.Will, string(r.Key)) {
		b.g.counts.refusedPublications.Add(1)
		b.log.Info("the MQTT gateway drops a will that its client may no longer publish", "client", state.ClientID)
		return nil
	}

	records := []*mq.Record{r}
	if retain { // these records need sequence ids too, or a late duplicate could replace a newer retained message
		records = append(b.retained.records(r), r)
	}
	switch err := b.writeWill(ctx, l, state, records); {
	case errors.Is(err, errVoidSequenceID): // the partition has lost earlier records, and refuses this sequence id
		state.Will.SequenceID = nil
		return errors.Join(err, l.save(ctx, state))
	case errors.Is(err, mq.ErrMessageTooLarge), errors.Is(err, mq.ErrInvalidRecord):
		return giveUp(err)
	case err != nil:
		return err
	}
	b.g.counts.wills.Add(1)
	return nil
}

// writeWill writes the will's records, except those that an earlier attempt has written.
func (b *backend) writeWill(ctx context.Context, l *lock, state *session.State, records []*mq.Record) error {
	will := state.Will
	save := func(sequenceID *session.SequenceID) error {
		will.SequenceID = sequenceID
		return l.save(ctx, state)
	}
	for will.Written < len(records) {
		if err := b.writeOnce(ctx, records[will.Written], will.SequenceID, save); err != nil {
			return err
		}
		will.Written++
		will.SequenceID = nil
	}
	return nil
}
