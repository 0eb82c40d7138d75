// Package intercept is how mqtest reaches into the brokers of a cluster. It attaches a Hook to their network, and each
// broker shows it the requests of clients, after TLS and decoding.
//
// The package also builds the error response to any request. Kafka's responses repeat the lists of their requests, with
// the same field names and an ErrorCode in each entry, so Refuse walks both by reflection instead of knowing seventy
// request types in all their versions. A field that a version lacks is empty in the request, and is not encoded in the
// response.
package intercept
