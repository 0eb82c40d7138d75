package wire

import "github.com/twmb/franz-go/pkg/kmsg"

// Tagged returns the value of a tagged field that kmsg does not know, or nil.
func Tagged(tags *kmsg.Tags, tag uint32) (value []byte) {
	tags.Each(func(t uint32, v []byte) {
		if t == tag {
			value = v
		}
	})
	return value
}
