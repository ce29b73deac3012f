// Takes the place of RocksDB's util/crc32c.cc in scripts/cxx. On x86, RocksDB uses the processor's instruction only
// if all of it is compiled for such processors. This asks at run time, so that the program still starts on any.
#if defined(__x86_64__) && !defined(__SSE4_2__)
#include <cstring>

#include "util/crc32c.h"

#define Extend ExtendByTable
#include "util/crc32c.cc"
#undef Extend

namespace ROCKSDB_NAMESPACE::crc32c {

__attribute__((target("sse4.2"))) static uint32_t ExtendByInstruction(uint32_t crc, const char* data, size_t size) {
  uint64_t state = ~crc;
  for (; size >= sizeof(uint64_t); data += sizeof(uint64_t), size -= sizeof(uint64_t)) {
    uint64_t word;
    std::memcpy(&word, data, sizeof(word));
    state = __builtin_ia32_crc32di(state, word);
  }
  return ExtendByTable(~static_cast<uint32_t>(state), data, size);
}

uint32_t Extend(uint32_t crc, const char* data, size_t size) {
  return __builtin_cpu_supports("sse4.2") ? ExtendByInstruction(crc, data, size) : ExtendByTable(crc, data, size);
}

}  // namespace ROCKSDB_NAMESPACE::crc32c
#else
#include "util/crc32c.cc"
#endif
