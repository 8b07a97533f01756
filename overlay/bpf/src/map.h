// The definition of a map.

#pragma once

#include <linux/types.h>

// This form needs no debug information, so the object depends on neither paths nor versions of headers.
struct map {
    __u32 type, key_size, value_size, max_entries, flags;
};
