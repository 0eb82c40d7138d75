package delay

import (
	"bytes"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A named message also ends the earlier "plain" messages of its id: those without a name. They are not in Names, which
// would cost memory for every delayed message with an id. Instead a record with HeaderEnds, an "ending", makes the
// leader look for them:
//
//   - A plain message without a key waits in the partition of its id. There the named message is the ending.
//   - A plain message with a key waits in the partition of that key, to keep the key's order. So the sender of a named
//     message with a key sends a second ending there. It is a "notice": a record that is never delivered.

// HeaderEnds has the id of the plain messages that its record ends.
const HeaderEnds = HeaderPrefix + "ends"

// EndedID returns the value of HeaderEnds, or nil.
func EndedID(r *batch.Record) []byte {
	id, _ := r.Headers.First(HeaderEnds)
	return id
}

// PlainID returns the id of a message without a name, or nil. It leaves out a schedule's tick, which is due.
func PlainID(r *share.Record) []byte {
	id := r.ID()
	if id == nil || share.ReplacingID(&r.Record) != nil || IsTick(&r.Record) {
		return nil
	}
	return id
}

// IsNotice reports whether a record only ends messages, and is none itself.
func IsNotice(r *share.Record) bool { return EndedID(&r.Record) != nil && r.ID() == nil }

// Ends reports whether an ending ends a message: a plain one of its id and queue, which was sent before the ending and
// was not due by then. The message must have the ending's key, or none if the ending is a named message.
func Ends(ending, message *share.Record) bool {
	id := PlainID(message)
	if id == nil || !bytes.Equal(id, EndedID(&ending.Record)) {
		return false
	}
	later, laterAddress, isEnding := EntryOf(&ending.Record)
	earlier, address, isMessage := EntryOf(&message.Record)
	if !isEnding || !isMessage || share.BaseTopic(string(address.Topic)) != share.BaseTopic(string(laterAddress.Topic)) {
		return false
	}

	keyFits := bytes.Equal(message.Key, ending.Key)
	if message.Key == nil {
		keyFits = share.ReplacingID(&ending.Record) != nil
	}
	return keyFits && earlier.First < later.First && ending.Timestamp < earlier.Due
}
