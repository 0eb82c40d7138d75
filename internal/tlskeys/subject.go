package tlskeys

import (
	"cmp"
	"crypto/x509"
	"encoding/asn1"
	"fmt"
	"slices"
	"strings"
)

// Subject is a certificate's subject by RFC 2253, as X500Principal.getName
// writes it: ACLs and super users have its words.
func Subject(cert *x509.Certificate) (string, error) {
	var names []attributeSET
	if _, err := asn1.Unmarshal(cert.RawSubject, &names); err != nil {
		return "", fmt.Errorf("subject of a certificate: %w", err)
	}
	var b strings.Builder
	for i, set := range slices.Backward(names) {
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

// attributeSET is a relative name; encoding/asn1 takes it for a SET by its own.
type attributeSET []attribute

type attribute struct {
	Type  asn1.ObjectIdentifier
	Value asn1.RawValue
}

// attributeNames are the types that RFC 2253 has words for. The others are numbers,
// and their values in hexadecimal.
var attributeNames = map[string]string{
	"2.5.4.3": "CN", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST", "2.5.4.9": "STREET", "2.5.4.10": "O", "2.5.4.11": "OU",
	"0.9.2342.19200300.100.1.25": "DC", "0.9.2342.19200300.100.1.1": "UID",
}

func (a *attribute) write(b *strings.Builder) {
	name := attributeNames[a.Type.String()]
	text := []int{asn1.TagPrintableString, asn1.TagUTF8String, asn1.TagT61String, asn1.TagIA5String, asn1.TagGeneralString, asn1.TagBMPString, 28}
	if name == "" || a.Value.Class != asn1.ClassUniversal || !slices.Contains(text, a.Value.Tag) {
		fmt.Fprintf(b, "%s=#%x", cmp.Or(name, a.Type.String()), a.Value.FullBytes)
		return
	}
	b.WriteString(name + "=")
	value := strings.ToValidUTF8(string(a.Value.Bytes), "\uFFFD")
	lead, trail := len(value)-len(strings.TrimLeft(value, " \r")), len(strings.TrimRight(value, " \r"))
	for i, c := range value {
		switch {
		case c == 0:
			b.WriteString(`\00`)
			continue
		case i < lead, i >= trail, strings.ContainsRune(`,=+<>#;"\`, c):
			b.WriteByte('\\')
		}
		b.WriteRune(c)
	}
}
