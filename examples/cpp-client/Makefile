# Needs a C23 and a C++23 compiler, and libcurl and OpenSSL with their headers.
CORE = ../c-client
CXXFLAGS ?= -O2 -g
override CXXFLAGS += -std=c++23 -Wall -Wextra -Werror -I$(CORE)
OBJECTS = $(addprefix $(CORE)/, member.o training.o transfers.o session.o reading.o writing.o layout.o protobuf.o \
          http.o xxh3.o softmax.o data.o device.o waiting.o certificate.o state.o files.o)

umbel-client: main.cpp umbel.hpp core
	$(CXX) $(CXXFLAGS) -o $@ main.cpp $(OBJECTS) -lcurl -lcrypto -lm

core:
	$(MAKE) -C $(CORE)

clean:
	rm -f umbel-client
	$(MAKE) -C $(CORE) clean

.PHONY: core clean
