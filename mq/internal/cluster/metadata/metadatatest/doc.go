// Package metadatatest builds images of the metadata, for tests that run neither a broker nor an ensemble.
package metadatatest
