package codec

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// Brokers store batches as their producers compressed them. A batch that our libraries can read but Kafka's Java client
// cannot would stop every Java consumer of its partition, so brokers refuse it.

// DecompressPortable is Decompress for what a producer sends. It also returns ErrCorrupt for forms that this package
// can read and Apache Kafka's Java client cannot; the package comment lists them.
func DecompressPortable(dst, src []byte, c batch.Codec, limit int) ([]byte, error) {
	if c == batch.LZ4 {
		if err := checkLZ4Frame(src); err != nil {
			return dst, corrupt(c, err)
		}
	}
	return decompressLimited(dst, src, c, limit, portableOnly)
}

// strictness says which forms of a codec are read.
type strictness bool

const (
	anyForm      strictness = false
	portableOnly strictness = true
)

// An LZ4 frame:
//
//	magic 4 | flags 1 | block descriptor 1 | [content size 8] | header checksum 1
//	{ size 4, little endian, its top bit set if the block is stored | block | [checksum 4] }
//	0 0 0 0 | [content checksum 4]
var lz4Magic = []byte{0x04, 0x22, 0x4d, 0x18}

const (
	lz4Version         = 1 << 6
	lz4Independent     = 1 << 5
	lz4BlockChecksum   = 1 << 4
	lz4ContentSize     = 1 << 3
	lz4ContentChecksum = 1 << 2
	lz4Stored          = 1 << 31

	// In the block descriptor, bits 4 to 6 give the largest block: 4 for 64 KiB up to 7 for 4 MiB. The rest are zero.
	lz4DescriptorMask = 0b1100_1111
	lz4DescriptorBits = 0b0100_0000

	// lz4LongLength, in either half of a sequence's token, says that the length continues in further bytes.
	lz4LongLength = 15

	lz4HeaderMin = 7
	lz4MatchMin  = 4
	// A block that has matches ends with lz4LastLiterals literals at least, and no match begins in the last
	// lz4MatchLimit bytes of the reader's buffer.
	lz4LastLiterals = 5
	lz4MatchLimit   = 12
)

// checkLZ4Frame checks that src is exactly one frame of the kind that Kafka's own frame reader takes. Checksums and
// offsets are left to the decoder.
func checkLZ4Frame(src []byte) error {
	if len(src) < lz4HeaderMin || !bytes.HasPrefix(src, lz4Magic) {
		return errors.New("no standard frame: Kafka has neither legacy nor skippable ones")
	}

	flags, descriptor := src[4], src[5]
	optional := func(flag byte, size int) int {
		if flags&flag == 0 {
			return 0
		}
		return size
	}
	fixedFlags := flags &^ (lz4BlockChecksum | lz4ContentSize | lz4ContentChecksum)
	switch {
	case flags&lz4Independent == 0:
		return errors.New("linked blocks: Kafka needs independent ones")
	case fixedFlags != lz4Version|lz4Independent, descriptor&lz4DescriptorMask != lz4DescriptorBits:
		return fmt.Errorf("frame descriptor %#x has a dictionary, reserved bits or an unknown version", src[4:6])
	}

	blockMax := 1 << (8 + 2*(descriptor>>4)) // 64 KiB, 256 KiB, 1 MiB or 4 MiB
	at := lz4HeaderMin + optional(lz4ContentSize, 8)
	for {
		if len(src)-at < 4 {
			return errShort
		}
		word := binary.LittleEndian.Uint32(src[at:])
		size := int(word &^ lz4Stored)
		at += 4
		endMark := word == 0
		switch {
		case endMark && len(src)-at > optional(lz4ContentChecksum, 4):
			return errors.New("bytes after the frame: Kafka reads one frame only")
		case endMark:
			return nil
		case size == 0 || size > blockMax || size > len(src)-at:
			return errLength
		case word&lz4Stored == 0:
			if err := checkLZ4Block(src[at:at+size], blockMax); err != nil {
				return err
			}
		}
		at += size + optional(lz4BlockChecksum, 4)
	}
}

var errLZ4BlockEnd = errors.New("a block is empty, or has a match too near its end")

// checkLZ4Block checks the rules for the end of a block, on which the reference decoder insists and ours does not. A
// block is a list of sequences: token, literals, offset and length of a match; the last one has no match.
func checkLZ4Block(b []byte, blockMax int) error {
	out := 0 // bytes that the sequences so far stand for
	for at := 0; at < len(b); {
		literals, match := int(b[at]>>4), int(b[at]&15)
		at++
		if literals == lz4LongLength {
			literals, at = lz4Length(b, at)
		}
		at += literals
		if at >= len(b) { // the last sequence; out > 0 means that a match came before it
			tooFewLiterals := literals == 0 || (out > 0 && literals < lz4LastLiterals)
			if at > len(b) || tooFewLiterals {
				return errLZ4BlockEnd
			}
			return nil
		}
		out += literals
		if out > blockMax-lz4MatchLimit {
			return errLZ4BlockEnd
		}
		at += 2 // the match's offset
		if match == lz4LongLength {
			match, at = lz4Length(b, at)
		}
		out += match + lz4MatchMin
	}
	return errLZ4BlockEnd
}

// lz4Length reads the bytes at b[at] that continue lz4LongLength, and returns the length and where they end.
func lz4Length(b []byte, at int) (n, next int) {
	for n = lz4LongLength; at < len(b); at++ {
		n += int(b[at])
		if b[at] != 255 {
			break
		}
	}
	return n, at + 1
}
