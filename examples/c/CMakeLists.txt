cmake_minimum_required(VERSION 3.16)
project(examples C)

find_package(fencelock REQUIRED)
find_package(Threads REQUIRED)

add_executable(counter counter.c)
target_link_libraries(counter PRIVATE fencelock::fencelock)

add_executable(flash_sale flash_sale.c)
target_link_libraries(flash_sale PRIVATE fencelock::fencelock Threads::Threads)
