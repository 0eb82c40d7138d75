// Package codec compresses and decompresses the records section of record
// batches with the four codecs of the Kafka protocol, from pools.
//
//	gzip    RFC 1952, concatenated members accepted
//	snappy  written in the xerial framing that Java and librdkafka expect; on
//	        reading, xerial frames and a bare snappy block are both accepted
//	lz4     LZ4 frames
//	zstd    Zstandard frames
//
// Decompress accepts every form that its libraries accept, since brokers have stored such batches. DecompressPortable,
// for what producers send, refuses what Apache Kafka's Java client cannot read:
//
//	gzip    an empty member before another
//	snappy  S2's extensions
//	lz4     linked blocks, dictionaries, reserved bits, legacy and skippable frames, anything after the first
//	        frame, empty blocks, blocks that break the format's rules for their end
//
// Both refuse trailing bytes, and zstd frames with a dictionary or a window above 128 MiB.
//
// Decompress bounds what it produces before and while producing it, so that a
// small request cannot take much memory: by the caller's limit. All functions are safe for concurrent use.
package codec
