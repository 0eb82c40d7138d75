package tlskeys

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"testing"

	"github.com/stretchr/testify/require"
)

// The expected names are results of X500Principal.getName in Java 17. ACLs of the scheme x509 and X509SuperUser use
// that form.
func TestSubjectName(t *testing.T) {
	const printable, ia5, utf8 = asn1.TagPrintableString, asn1.TagIA5String, asn1.TagUTF8String
	name := func(tag int, value string, oid ...int) pkix.RelativeDistinguishedNameSET {
		return pkix.RelativeDistinguishedNameSET{{Type: oid, Value: asn1.RawValue{Tag: tag, Bytes: []byte(value)}}}
	}
	cn := func(value string) pkix.RelativeDistinguishedNameSET { return name(utf8, value, 2, 5, 4, 3) }
	uid := func(value string) pkix.RelativeDistinguishedNameSET {
		return name(utf8, value, 0, 9, 2342, 19200300, 100, 1, 1)
	}
	dc := func(value string) pkix.RelativeDistinguishedNameSET {
		return name(ia5, value, 0, 9, 2342, 19200300, 100, 1, 25)
	}
	for want, names := range map[string]pkix.RDNSequence{
		"CN=kafka,DC=example,DC=com": {dc("com"), dc("example"), cn("kafka")},
		"CN=kafka,UID=jdoe":          {uid("jdoe"), cn("kafka")},
		"1.2.840.113549.1.9.1=#160d61406578616d706c652e636f6d,CN=kafka": {cn("kafka"), name(ia5, "a@example.com", 1, 2, 840, 113549, 1, 9, 1)},
		"2.5.4.5=#13023432,CN=kafka":                                    {cn("kafka"), name(printable, "42", 2, 5, 4, 5)},
		`CN=a\=b \#c`:                                                   {cn("a=b #c")},
		`CN=a\00b\\\"\<`:                                                {cn("a\x00b\\\"<")},
		`CN=\ \ `:                                                       {cn("  ")},
		`CN=a+UID=b`:                                                    {append(cn("a"), uid("b")...)},
		`CN=\ kafka\ ,O=Müller\, Söhne,C=DE`:                            {name(printable, "DE", 2, 5, 4, 6), name(utf8, "Müller, Söhne", 2, 5, 4, 10), cn(" kafka ")},
	} {
		raw, err := asn1.Marshal(names)
		require.NoError(t, err)
		got, err := Subject(&x509.Certificate{RawSubject: raw})
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	_, err := Subject(&x509.Certificate{RawSubject: []byte("?")})
	require.Error(t, err)
}

func subjectOf(t testing.TB, tag int, value string) string {
	raw, err := asn1.Marshal(pkix.RDNSequence{{{Type: []int{2, 5, 4, 3}, Value: asn1.RawValue{Tag: tag, Bytes: []byte(value)}}}})
	require.NoError(t, err)
	subject, err := Subject(&x509.Certificate{RawSubject: raw})
	require.NoError(t, err)
	return subject
}

// The names of well-formed strings are those of Java 25. Malformed ones, where Java has U+FFFD, stay distinct.
func TestSubjectStringTypes(t *testing.T) {
	const universalString = 28
	for _, c := range []struct {
		tag         int
		value, want string
	}{
		{asn1.TagT61String, "M\xfcller", "CN=Müller"},
		{asn1.TagT61String, "M\xf6ller", "CN=Möller"},
		{asn1.TagT61String, "Mü", "CN=MÃ¼"},
		{asn1.TagGeneralString, "M\xfc", "CN=Mü"},
		{asn1.TagBMPString, "\x00a\x00n\x00n", "CN=ann"},
		{asn1.TagBMPString, "\x00 gN\x00,", `CN=\ 李\,`},
		{asn1.TagBMPString, "an", "CN=慮"},
		{universalString, "\x00\x00\x00a", "CN=#1c0400000061"},
		{asn1.TagBMPString, "\x00a\x00", "CN=#1e03006100"},
		{asn1.TagBMPString, "\xd8\x00", "CN=#1e02d800"},
		{asn1.TagUTF8String, "M\xfc", "CN=#0c024dfc"},
	} {
		require.Equal(t, c.want, subjectOf(t, c.tag, c.value))
	}
}

// Different values of one type never have one name.
func FuzzSubjectsDiffer(f *testing.F) {
	f.Add("M\xfcller", "M\xf6ller")
	f.Add("\xd8\x00", "\xd8\x01")
	f.Add("\x00", `\00`)
	f.Fuzz(func(t *testing.T, a, b string) {
		for _, tag := range []int{asn1.TagUTF8String, asn1.TagIA5String, asn1.TagT61String, asn1.TagBMPString} {
			require.Equal(t, a == b, subjectOf(t, tag, a) == subjectOf(t, tag, b))
		}
	})
}
