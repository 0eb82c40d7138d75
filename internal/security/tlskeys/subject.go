package tlskeys

import (
	"cmp"
	"crypto/x509"
	"encoding/asn1"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// Subject formats a certificate's subject according to RFC 2253, exactly as Java's X500Principal.getName does, because
// ACLs and super users are written in that form.
func Subject(cert *x509.Certificate) (string, error) {
	var names []attributeSET
	if _, err := asn1.Unmarshal(cert.RawSubject, &names); err != nil {
		return "", fmt.Errorf("subject of a certificate: %w", err)
	}
	var b strings.Builder
	for i, set := range slices.Backward(names) { // RFC 2253 begins with the last name
		for j, a := range set {
			if j > 0 {
				b.WriteByte('+')
			}
			a.write(&b)
		}
		if i > 0 {
			b.WriteByte(',')
		}
	}
	return b.String(), nil
}

// attributeSET is a relative distinguished name. The suffix of the type's name makes encoding/asn1 decode it as a SET.
type attributeSET []attribute

type attribute struct {
	Type  asn1.ObjectIdentifier
	Value asn1.RawValue
}

// attributeNames maps the attribute types that RFC 2253 names. Other types are written as OIDs with hexadecimal values.
var attributeNames = map[string]string{
	"2.5.4.3": "CN", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST", "2.5.4.9": "STREET", "2.5.4.10": "O", "2.5.4.11": "OU",
	"0.9.2342.19200300.100.1.25": "DC", "0.9.2342.19200300.100.1.1": "UID",
}

func (a *attribute) write(b *strings.Builder) {
	name := attributeNames[a.Type.String()]
	value, ok := decodeText(&a.Value)
	if name == "" || !ok {
		fmt.Fprintf(b, "%s=#%x", cmp.Or(name, a.Type.String()), a.Value.FullBytes)
		return
	}

	b.WriteString(name + "=")
	// Spaces and carriage returns are escaped only at the two ends of the value.
	textStart := len(value) - len(strings.TrimLeft(value, " \r"))
	textEnd := len(strings.TrimRight(value, " \r"))
	for i, c := range value {
		switch {
		case c == 0:
			b.WriteString(`\00`)
			continue
		case i < textStart, i >= textEnd, strings.ContainsRune(`,=+<>#;"\`, c):
			b.WriteByte('\\')
		}
		b.WriteRune(c)
	}
}

// decodeText returns the text of a string value. It returns false for other types and for malformed strings, which are
// then written in hexadecimal: a replacement character would give different names one principal.
func decodeText(v *asn1.RawValue) (string, bool) {
	if v.Class != asn1.ClassUniversal || v.IsCompound {
		return "", false
	}
	var text []rune
	switch v.Tag {
	case asn1.TagUTF8String, asn1.TagPrintableString, asn1.TagIA5String:
		return string(v.Bytes), utf8.Valid(v.Bytes)
	case asn1.TagT61String, asn1.TagGeneralString: // Latin-1, as Java and crypto/x509 read them
		for _, c := range v.Bytes {
			text = append(text, rune(c))
		}
	case asn1.TagBMPString: // UCS-2, big-endian
		for unit := range slices.Chunk(v.Bytes, 2) {
			if len(unit) < 2 || utf16.IsSurrogate(rune(binary.BigEndian.Uint16(unit))) {
				return "", false
			}
			text = append(text, rune(binary.BigEndian.Uint16(unit)))
		}
	default:
		return "", false
	}
	return string(text), true
}
