// Package backupfile reads and writes the stream of a backup. mq/internal/backup/DESIGN.md defines the format, which
// later releases must keep reading. The package knows the frames, their order and the znodes in them, which is all that
// package zk needs. Package mq/internal/backup/restore gives a meaning to partitions and batches.
//
//	stream   "vivback" | version u8 = 1 | frames
//	frame    kind u8 | codec u8 | stored length u32 | length u32 | stored bytes' CRC-32C u32 | chain u32 | stored bytes
//
// chain is the CRC-32C of the 14 bytes before it, continued from the chain of the previous frame. So a reader can trust
// the lengths before it allocates, and notices a frame that is missing, repeated or from another backup.
package backupfile

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/binread"
)

// Magic begins every backup. The version follows it.
const Magic = "vivback"

const (
	version     = 1
	frameHeader = 18
	// FrameBytesMax bounds a frame's payload. It is above the largest request of a producer.
	FrameBytesMax = 256 << 20
	// LargeBytes exceeds the usual frame size. Readers and writers hold only one larger frame at a time.
	LargeBytes = 4 << 20

	// These are a ZooKeeper server's limits, so a reader need not allocate for more.
	pathBytesMax, aclEntriesMax = 65535, 1024

	// The positions of the fields in a frame's header.
	kindAt, codecAt, storedAt, lengthAt, checksumAt, chainAt = 0, 1, 2, 6, 10, 14

	codecNone, codecSnappy = 0, 1
	// expansionMax is more than Snappy can reach: 3 bytes stand for 64 at most.
	expansionMax = 32
)

// Kind says what a frame holds.
type Kind byte

// The kinds of frames. A stream is Header Znodes* (Partition Batches*)* End. A Header may come again anywhere, and then
// makes all earlier frames void.
const (
	KindHeader    Kind = 'H'
	KindZnodes    Kind = 'Z'
	KindPartition Kind = 'P'
	KindBatches   Kind = 'B'
	kindEnd       Kind = 'E'
)

// bytesMax bounds the payload of a frame of this kind.
func (k Kind) bytesMax() int64 {
	switch k {
	case KindHeader:
		return 1 << 20
	case KindZnodes:
		return 40 << 20 // a znode has 32 MiB at most
	case KindPartition:
		return 4 << 20 // its producers have 2 MiB at most
	case KindBatches:
		return FrameBytesMax
	}
	return 0
}

// ErrDamaged is wrapped by every error about the bytes of a stream.
var ErrDamaged = errors.New("the backup is damaged or incomplete")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Header is the JSON in a frame of KindHeader.
type Header struct {
	ID   string    `json:"id"` // random
	Time time.Time `json:"time"`
	Zxid int64     `json:"zxid"` // of the last transaction in the znodes
	// Brokers is how many brokers the cluster had, and Chroot where its znodes are. A backup of an ensemble has
	// neither.
	Brokers int    `json:"brokers,omitempty"`
	Chroot  string `json:"chroot,omitempty"`
	// Warning tells people what the znodes lack.
	Warning string `json:"warning,omitempty"`
}

// Znode is a znode that is not ephemeral.
type Znode struct {
	Path                string
	Data                []byte // nil: null
	ACL                 []ACL
	Czxid, Mzxid, Pzxid int64
	Ctime, Mtime        int64 // in milliseconds
	Version, Aversion   int32
	Creates             int32 // how many children it has ever had, which numbers the next sequential one
	Container           bool
	TTL                 int64 // in milliseconds; 0: none
}

// ACL is an entry of a znode's access control list.
type ACL struct {
	Perms      int32
	Scheme, ID string
}

func appendText(b []byte, s string) []byte {
	return append(binary.AppendVarint(b, int64(len(s))), s...)
}

func (z *Znode) appendTo(b []byte) []byte {
	b = appendText(b, z.Path)
	length, container := int64(len(z.Data)), int64(0)
	if z.Data == nil {
		length = -1
	}
	if z.Container {
		container = 1
	}

	b = append(binary.AppendVarint(b, length), z.Data...)
	b = binary.AppendVarint(b, int64(len(z.ACL)))
	for _, a := range z.ACL {
		b = appendText(appendText(binary.AppendVarint(b, int64(a.Perms)), a.Scheme), a.ID)
	}
	for _, n := range [...]int64{z.Czxid, z.Mzxid, z.Pzxid, z.Ctime, z.Mtime, int64(z.Version), int64(z.Aversion), int64(z.Creates), container, z.TTL} {
		b = binary.AppendVarint(b, n)
	}
	return b
}

// EachZnode calls fn with the znodes in the payload of a frame, until fn fails. A znode is valid during its call, and
// fn may change its fields.
func EachZnode(payload []byte, fn func(*Znode) error) error {
	f := fields{binread.New(payload, ErrDamaged)}
	var z Znode
	for f.Len() > 0 {
		z = Znode{Path: string(f.bytes(pathBytesMax)), Data: f.bytes(math.MaxInt32), ACL: z.ACL[:0]}
		const aclEntryBytesMin = 3
		aclEntries := f.within(0, int64(min(f.Len()/aclEntryBytesMin, aclEntriesMax)))
		for range aclEntries {
			z.ACL = append(z.ACL, ACL{f.int32(), string(f.bytes(math.MaxInt32)), string(f.bytes(math.MaxInt32))})
		}
		for _, n := range [...]*int64{&z.Czxid, &z.Mzxid, &z.Pzxid, &z.Ctime, &z.Mtime} {
			*n = f.within(math.MinInt64, math.MaxInt64)
		}
		z.Version = f.int32()
		z.Aversion = f.int32()
		z.Creates = f.int32()
		z.Container = f.within(0, 1) == 1
		z.TTL = f.within(0, math.MaxInt64)
		if f.Err() != nil || !strings.HasPrefix(z.Path, "/") {
			return Damaged("the znode %.200q cannot be decoded", z.Path)
		}
		if err := fn(&z); err != nil {
			return err
		}
	}
	return nil
}

// fields decodes the signed varints and the byte strings of a znode.
type fields struct{ binread.Reader }

func (f *fields) within(least, most int64) int64 {
	v := f.Varint()
	if !f.Require(least <= v && v <= most) {
		return 0
	}
	return v
}

func (f *fields) int32() int32 { return int32(f.within(math.MinInt32, math.MaxInt32)) }

// bytes decodes a byte string. The length -1 stands for nil.
func (f *fields) bytes(most int64) []byte {
	if n := f.within(-1, most); n >= 0 {
		return f.Bytes(n)
	}
	return nil
}
