package wire

import (
	"cmp"
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// The marks of a queue's dead letters are the metadata of an offset, and may be longer than a string of Kafka's
// protocol. The field then has LongMetadata, and the whole text follows elsewhere.

// LongMetadata stands in for such a text. It is not valid as marks, so a reader that misses the text fails, and does
// not take a part of the marks for all.
const LongMetadata = "v2 (too long for this field)"

// IsLongMetadata reports whether metadata is too long for its field.
func IsLongMetadata(metadata string) bool { return len(metadata) > math.MaxInt16 }

// MetadataField returns the field for an offset's metadata, and adds long metadata to the tags beside that field.
func MetadataField(metadata string, tags *kmsg.Tags) *string {
	if !IsLongMetadata(metadata) {
		return &metadata
	}
	tags.Set(LongMetadataTag, []byte(metadata))
	return new(LongMetadata)
}

// WholeMetadata undoes MetadataField. field may be nil.
func WholeMetadata(field *string, tags *kmsg.Tags) string {
	if field == nil {
		return ""
	}
	if *field != LongMetadata {
		return *field
	}
	return cmp.Or(string(Tagged(tags, LongMetadataTag)), *field)
}
