package frame

import (
	"encoding/binary"
	"math"
	"strings"
	"unicode/utf8"
)

// A Table is an encoded field table, which begins with its size. Nil stands for an empty one.
type Table []byte

// A coder either appends arguments to b or takes them from b. So each AMQP method lists them once, and its encoding
// and decoding cannot disagree.
type coder struct {
	b         []byte
	decoding  bool
	truncated bool // decoding has run past the end, and has given zeros since
	notUTF8   bool // a decoded short string was not valid UTF-8
}

func (c *coder) take(n uint64) []byte {
	if n > uint64(len(c.b)) {
		c.b = nil
		c.truncated = true
		return nil
	}
	taken := c.b[:n:n]
	c.b = c.b[n:]
	return taken
}

// number encodes n in width bytes and returns it, or decodes and returns an integer of that width.
func (c *coder) number(width int, n uint64) uint64 {
	if !c.decoding {
		for i := width - 1; i >= 0; i-- {
			c.b = append(c.b, byte(n>>(8*i)))
		}
		return n
	}
	n = 0
	for _, octet := range c.take(uint64(width)) {
		n = n<<8 | uint64(octet)
	}
	return n
}

func integer[T uint8 | uint16 | ID | uint32 | uint64](c *coder, width int, p *T) {
	n := c.number(width, uint64(*p))
	if c.decoding {
		*p = T(n)
	}
}

func (c *coder) octet(p *uint8)     { integer(c, 1, p) }
func (c *coder) short(p *uint16)    { integer(c, 2, p) }
func (c *coder) long(p *uint32)     { integer(c, 4, p) }
func (c *coder) longLong(p *uint64) { integer(c, 8, p) }

// bits codes up to eight consecutive bits.
func (c *coder) bits(bits ...*bool) {
	var octet uint8
	for i, p := range bits {
		if *p {
			octet |= 1 << i
		}
	}
	c.octet(&octet)
	if c.decoding {
		for i, p := range bits {
			*p = octet&(1<<i) != 0
		}
	}
}

// text codes a string with a length prefix of width bytes. Decoding keeps *p if it is already equal, which saves an
// allocation when a client publishes with the same exchange and key again.
func (c *coder) text(width int, p *string) {
	size := c.number(width, uint64(len(*p)))
	if !c.decoding {
		c.b = append(c.b, *p...)
	} else if b := c.take(size); string(b) != *p {
		*p = string(b)
	}
}

// shortStrings codes strings with a length of one byte. Encoding cuts a longer string between runes.
func (c *coder) shortStrings(texts ...*string) {
	for _, p := range texts {
		if len(*p) > math.MaxUint8 {
			p = new(strings.ToValidUTF8((*p)[:math.MaxUint8], ""))
		}
		c.text(1, p)
		c.notUTF8 = c.notUTF8 || (c.decoding && !utf8.ValidString(*p))
	}
}

func (c *coder) longString(p *string) { c.text(4, p) }

func (c *coder) table(p *Table) {
	switch {
	case !c.decoding && len(*p) == 0:
		c.number(4, 0)
	case !c.decoding:
		c.b = append(c.b, *p...)
	case len(c.b) < 4 || binary.BigEndian.Uint32(c.b) == 0: // decoding a truncated or an empty table
		c.take(4)
		*p = nil
	default:
		*p = c.take(4 + uint64(binary.BigEndian.Uint32(c.b)))
	}
}

// reservedShort codes the reserved integer with which many methods begin.
func (c *coder) reservedShort() { c.number(2, 0) }

func (c *coder) reservedShortString() { c.text(1, new(string)) }
func (c *coder) reservedLongString()  { c.text(4, new(string)) }
