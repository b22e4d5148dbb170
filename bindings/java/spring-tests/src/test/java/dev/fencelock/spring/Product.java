package dev.fencelock.spring;

import jakarta.persistence.Cacheable;
import jakarta.persistence.Entity;
import jakarta.persistence.Id;

/** A row of the table {@code product}. It is only cached if a test turns on the second-level cache. */
@Entity
@Cacheable
public class Product {
    @Id public Integer id;
    public int stock;
}
